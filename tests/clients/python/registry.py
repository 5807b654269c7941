"""Confluent's serializers and registry client: `python registry.py SCENARIO HOST:PORT URL`."""

import importlib
import json
import sys
import tempfile
from pathlib import Path

from common import COMPRESSIONS, check, check_equal, main
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka import schema_registry as sr
from confluent_kafka.admin import AdminClient, NewTopic
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from registry_references import compile_proto

ORDER = {"item": "thé", "price": {"cents": 250}}
AVRO_PRICE = '{"type":"record","name":"shop.Price","fields":[{"name":"cents","type":"int"}]}'
AVRO = '{"type":"record","name":"shop.Order","fields":[{"name":"item","type":"string"},{"name":"price","type":"shop.Price"}]}'
JSON_PRICE = '{"$id":"price.json","type":"object","properties":{"cents":{"type":"integer"}}}'
JSON = '{"title":"Order","type":"object","properties":{"item":{"type":"string"},"price":{"$ref":"price.json"}}}'
PROTO_PRICE = 'syntax = "proto3"; package store; message Price { int32 cents = 1; }'
PROTO = """syntax = "proto3"; package store; import "price.proto";
message Order { string item = 1; Price price = 2; map<string, int32> extra_fees = 3; optional bool gift = 4; }
message Refund { int32 cents = 1; }"""


def generated_module():
    with tempfile.TemporaryDirectory() as directory:
        for name, text in [("price.proto", PROTO_PRICE), ("order.proto", PROTO)]:
            Path(directory, name).write_text(text)
            compile_proto(directory, name, f"--python_out={directory}")
        sys.path.append(directory)
        return importlib.import_module("order_pb2")


def formats(url):
    """Returns, for each format, a function that makes a serializer with empty caches, a deserializer and a value."""

    def client():
        return sr.SchemaRegistryClient({"url": url})

    def with_price(text, kind, name, price):
        client().register_schema(name, sr.Schema(price, kind))
        return sr.Schema(text, kind, [sr.SchemaReference(name, name, 1)])

    avro, order = with_price(AVRO, "AVRO", "shop.Price", AVRO_PRICE), generated_module().Order
    document = with_price(JSON, "JSON", "price.json", JSON_PRICE)
    return {
        "avro": (lambda conf: AvroSerializer(client(), avro, conf=conf), AvroDeserializer(client()), ORDER),
        "json": (
            lambda conf: JSONSerializer(document, client(), conf=conf),
            JSONDeserializer(None, schema_registry_client=client()),
            ORDER,
        ),
        "protobuf": (
            lambda conf: ProtobufSerializer(order, client(), conf),
            ProtobufDeserializer(order, schema_registry_client=client()),
            order(**ORDER),
        ),
    }


def serialize(serializer, topic, value, field="value"):
    context = SerializationContext(topic, field, [])
    return {field: serializer(value, context), "headers": context.headers}


def send(producer, topic, records):
    """Sends one batch, and returns the error codes of its records."""
    errors = set()
    producer.list_topics(topic, 60)
    for record in records:
        producer.produce(topic, on_delivery=lambda error, _: errors.add(error and error.code()), **record)
    check_equal(producer.flush(90), 0, "undelivered records")
    return errors - {None}


def serializers(bootstrap, url):
    """Leaves five equal records in a topic for each format."""
    producer = Producer({"bootstrap.servers": bootstrap})
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False})
    for topic, (serializer, deserializer, value) in formats(url).items():
        configs = [
            {},
            {"auto.register.schemas": False},
            {"auto.register.schemas": False, "use.latest.version": True},
            {"normalize.schemas": True},
            {"schema.id.serializer": sr.header_schema_id_serializer},
        ]
        check_equal(send(producer, topic, [serialize(serializer(one), topic, value) for one in configs]), set(), topic)
        consumer.assign([TopicPartition(topic, 0, 0)])
        read = [deserializer(one.value(), SerializationContext(topic, "value", one.headers())) for one in consumer.consume(5, 60)]
        check_equal(read, [value] * 5, topic)
    as_text = sr.Schema(PROTO, "PROTOBUF", [sr.SchemaReference("price.proto", "price.proto", 1)])
    client = sr.SchemaRegistryClient({"url": url})
    check_equal(client.register_schema("as-text", as_text), client.get_version("protobuf-value", 1).schema_id, "one id")


def methods(_, url):
    def call(method, *arguments, **options):
        client.clear_caches()
        return getattr(client, method)(*arguments, **options)

    client, subject = sr.SchemaRegistryClient({"url": url}), "python/a+b é"
    schema = sr.Schema('"int"', "AVRO", metadata=sr.Metadata(None, sr.MetadataProperties({"owner": "shop"}), None))
    stored = call("register_schema_full_response", subject, schema)
    config = sr.ServerConfig(compatibility=sr.ConfigCompatibilityLevel.FORWARD)
    for number, (found, expected) in enumerate([
        (call("get_schema", stored.schema_id).metadata.properties, schema.metadata.properties),
        (call("get_schema_by_guid", stored.guid).schema_str, '"int"'),
        (call("lookup_schema", subject, schema).version, 1),
        (call("get_latest_version", subject).guid, stored.guid),
        (call("get_latest_with_metadata", subject, {"owner": "shop"}).version, 1),
        (call("get_schema_versions", stored.schema_id)[0].subject, subject),
        (call("get_subjects_by_schema_id", stored.schema_id), [subject]),
        (call("get_subjects", "python/"), [subject]),
        (call("get_versions", subject), [1]),
        (call("get_referenced_by", subject), []),
        (sorted(call("get_schema_types")), ["AVRO", "JSON", "PROTOBUF"]),
        (call("get_contexts"), ["."]),
        (call("test_compatibility", subject, sr.Schema('"long"')), True),
        (call("set_compatibility", subject, "FULL"), {"compatibility": "FULL"}),
        (call("test_compatibility_all_versions", subject, sr.Schema('"long"')), False),
        (call("set_config", subject, config), {"compatibility": "FORWARD"}),
        (call("get_compatibility", subject), "FORWARD"),
        (call("delete_config", subject).compatibility_level, "FORWARD"),
        (call("get_config").compatibility_level, "BACKWARD"),
        (call("update_mode", subject, "READONLY"), "READONLY"),
        (call("get_mode", subject), "READONLY"),
        (call("delete_mode", subject), "READONLY"),
        (call("update_global_mode", "READWRITE"), call("get_global_mode")),
        (call("delete_version", subject, 1), 1),
        (call("delete_subject", subject, permanent=True), [1]),
    ]):
        check_equal(found, expected, f"call {number}")


def validation(bootstrap, url):
    """Idempotent producers with every codec go on after each rejection."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    config = {"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 1000, "log_level": 0}
    producers = [Producer({**config, "compression.type": codec}) for codec in COMPRESSIONS]
    by_format = list(formats(url).values())
    for topic, field, strategy in [
        ("TopicNameStrategy", "value", sr.topic_subject_name_strategy),
        ("RecordNameStrategy", "key", sr.record_subject_name_strategy),
        ("TopicRecordNameStrategy", "value", sr.topic_record_subject_name_strategy),
    ]:
        configs = {
            f"confluent.{field}.schema.validation": "true",
            f"confluent.{field}.subject.name.strategy": f"io.confluent.kafka.serializers.subject.{topic}",
        }
        admin.create_topics([NewTopic(topic, 1, config=configs)])[topic].result()
        valid = [{field: None}] + [
            serialize(serializer({"subject.name.strategy": strategy, "schema.id.serializer": place}), topic, value, field)
            for serializer, _, value in (by_format[:1] if topic == "TopicNameStrategy" else by_format)
            for place in [sr.prefix_schema_id_serializer, sr.header_schema_id_serializer]
        ] * 20
        # This message shares its schema with a valid one, but has no subject under its own name.
        refund = generated_module().Refund
        other = serialize(ProtobufSerializer(refund, sr.SchemaRegistryClient({"url": url})), "other", refund(), field)
        invalid = [other, {field: json.dumps(ORDER)}, {field: b"\0\x7f\0\0\0"}, {field: b""}, other]
        for producer, record in zip(producers, invalid):
            check_equal(send(producer, topic, valid), set(), topic)
            check(KafkaError.INVALID_RECORD in send(producer, topic, [*valid, record]), f"{topic} accepted {record}")
        for producer in producers:
            check_equal(send(producer, topic, valid), set(), f"{topic} after a rejection")


if __name__ == "__main__":
    main({"serializers": serializers, "methods": methods, "validation": validation})
