"""`members.py members HOST:PORT TOPIC`: librdkafka reads in the groups "consumer", by the new protocol, and "share". It prints
each record until it is killed."""

from confluent_kafka import Consumer, ShareConsumer

from common import check, main


def members(bootstrap, topic):
    brokers = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500}
    consumer = Consumer({**brokers, "group.id": "consumer", "group.protocol": "consumer", "auto.offset.reset": "earliest"})
    sharer = ShareConsumer({**brokers, "group.id": "share"})
    consumer.subscribe([topic])
    sharer.subscribe([topic])
    while True:
        for group, records in [("consumer", consumer.consume(100, 0.05)), ("share", sharer.poll(0.05))]:
            for record in records:
                check(record.error() is None, record.error())
                print(f"{group} {record.value().decode()}", flush=True)


main({"members": members})
