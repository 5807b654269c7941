"""Readers for the log_kinds suite: `follow.py CLIENT HOST:PORT ISOLATION TOPIC...` reads partition 0 of each topic from its start
and prints a `topic offset key value` line for each record until it is killed. It prints `@topic position` whenever a
position changes.

Each reader imports only its own library, because several of them start at once.
"""

import asyncio

from common import check, main


def show(topic: str, offset: int, key: bytes, value: bytes | None) -> None:
    print(f"{topic} {offset} {key.decode()} {(value or b'').decode()}", flush=True)


POSITIONS: dict[str, int] = {}


def show_position(topic: str, position: int) -> None:
    if POSITIONS.get(topic) != position:
        POSITIONS[topic] = position
        print(f"@{topic} {position}", flush=True)


def with_confluent(bootstrap: str, isolation: str, *topics: str) -> None:
    from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False,
                         "isolation.level": isolation, "auto.offset.reset": "error"})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in topics])
    while True:
        for message in consumer.consume(100, 0.1):
            check(message.error() is None, message.error())
            show(message.topic(), message.offset(), message.key(), message.value())
        for partition in consumer.position(consumer.assignment()):
            show_position(partition.topic, partition.offset)


def with_kafka_python(bootstrap: str, isolation: str, *topics: str) -> None:
    from kafka import KafkaConsumer, TopicPartition

    consumer = KafkaConsumer(bootstrap_servers=bootstrap.split(","), isolation_level=isolation, auto_offset_reset="earliest")
    consumer.assign([TopicPartition(topic, 0) for topic in topics])
    while True:
        for records in consumer.poll(200).values():
            for record in records:
                show(record.topic, record.offset, record.key, record.value)
        for partition in consumer.assignment():
            show_position(partition.topic, consumer.position(partition))


async def with_aiokafka(bootstrap: str, isolation: str, *topics: str) -> None:
    from aiokafka import AIOKafkaConsumer, TopicPartition

    # After a change of leader, aiokafka may ask the former one for the start offset until its metadata expire.
    consumer = AIOKafkaConsumer(bootstrap_servers=bootstrap.split(","), isolation_level=isolation, auto_offset_reset="earliest",
                                metadata_max_age_ms=2000)
    await consumer.start()
    consumer.assign([TopicPartition(topic, 0) for topic in topics])
    while True:
        for records in (await consumer.getmany(timeout_ms=200)).values():
            for record in records:
                show(record.topic, record.offset, record.key, record.value)
        for partition in consumer.assignment():
            show_position(partition.topic, await consumer.position(partition))


main({
    "confluent": with_confluent,
    "kafka-python": with_kafka_python,
    "aiokafka": lambda *arguments: asyncio.run(with_aiokafka(*arguments)),
})
