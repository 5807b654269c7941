"""`resume.py CLIENT HOST:PORT TOPIC GROUP` joins a group, and prints the first offset that it gets."""

from common import check, main


def with_confluent(bootstrap: str, topic: str, group: str) -> None:
    from confluent_kafka import Consumer

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    (message,) = consumer.consume(1, 60)
    check(message.error() is None, message.error())
    print("resumed at", message.offset())
    consumer.close()


def with_kafka_python(bootstrap: str, topic: str, group: str) -> None:
    from kafka import KafkaConsumer

    consumer = KafkaConsumer(topic, bootstrap_servers=bootstrap, group_id=group, auto_offset_reset="earliest")
    print("resumed at", next(consumer).offset)
    consumer.close()


main({"confluent": with_confluent, "kafka-python": with_kafka_python})
