"""Compares the registry with reference implementations: `python registry_references.py SCENARIO HOST:PORT`."""

import base64
import copy
import difflib
import http.client
import json
import random
import re
import subprocess
import tempfile
from pathlib import Path

import grpc_tools.protoc
import jsonschema
from common import check, check_equal, main, step
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

SCHEMA_SOURCES = Path(__file__).parents[3] / "core/schema/src"


class Registry:
    def __init__(self, address, kind):
        self.address, self.kind, self.count = address, kind, 0

    def send(self, path, text=None):
        connection = http.client.HTTPConnection(self.address, timeout=60)
        body = text and json.dumps({"schema": text, "schemaType": self.kind})
        connection.request("POST" if text else "GET", path, body)
        response = json.load(connection.getresponse())
        check("error_code" not in response, f"{response} for {text}")
        return response

    def register(self, text):
        self.count += 1
        return self.send(f"/subjects/{self.kind}-{self.count}/versions", text)

    def reads_latest(self, text):
        return self.send(f"/compatibility/subjects/{self.kind}-{self.count}/versions", text)["is_compatible"]


def compile_proto(directory, name, *options):
    tools = Path(grpc_tools.__file__).parent
    paths = [f"-I{path}" for path in [directory, tools / "_proto", tools.parent]]
    check_equal(grpc_tools.protoc.main(["protoc", *paths, *options, name]), 0, f"protoc {name}")


def protobuf(address):
    """The registry's descriptors and printed texts must equal what protoc makes of the originals."""
    registry, tools = Registry(address, "PROTOBUF"), Path(grpc_tools.__file__).parent
    files = [*SCHEMA_SOURCES.glob("tests/*.proto"), *tools.glob("_proto/google/protobuf/*.proto")]
    texts = [file.read_text() for file in [*files, *tools.parent.glob("google/type/*.proto")]]
    texts += re.split(r"// FILE .*", (SCHEMA_SOURCES / "protobuf/builtin/confluent.txt").read_text())[1:3]

    def compiled(text):
        with tempfile.TemporaryDirectory() as directory:
            Path(directory, "file.proto").write_text(text)
            compile_proto(directory, "file.proto", "--include_imports", "--retain_options", f"-o{directory}/set")
            return descriptor_pb2.FileDescriptorSet.FromString(Path(directory, "set").read_bytes()).file

    for text in texts:
        pool, original = descriptor_pool.DescriptorPool(), compiled(text)
        if "google/protobuf/descriptor.proto" in original[-1].dependency:
            for file in original:
                pool.Add(file)
        else:
            pool = descriptor_pool.Default()
        # With this class, custom options are parsed, so the order of their bytes does not matter.
        parse = message_factory.GetMessageClass(pool.FindMessageTypeByName("google.protobuf.FileDescriptorProto")).FromString

        def listing(data, parse=parse):
            return re.sub(r"(?m)^(name: .*|syntax: .proto2.| *json_name: .(?!cost).*)\n", "", str(parse(data))).splitlines()

        expected = original[-1].SerializeToString()
        # A descriptor with a map may be printed with its entry message, which protoc does not accept.
        first, second = [base64.b64encode(expected).decode(), text][:: -1 if "map<" in text else 1]
        stored = registry.register(first)
        check_equal(registry.register(second)["id"], stored["id"], f"the id of {stored['schema']}")
        served = base64.b64decode(registry.send(f"/schemas/ids/{stored['id']}?format=serialized")["schema"])
        for found in [served, compiled(stored["schema"])[-1].SerializeToString()]:
            check_equal(list(difflib.unified_diff(listing(found), listing(expected))), [], "the differences")
    step(f"{len(texts)} files")


def mutated(schema, donor):
    """Returns a copy in which one part is removed, or is taken from a newly generated schema."""

    def containers(value):
        children = value.values() if isinstance(value, dict) else value
        return [value, *(one for child in children if isinstance(child, (dict, list)) for one in containers(child))]

    root = [copy.deepcopy(schema)]
    place = random.choice(containers(root))
    source = random.choice([one for one in containers([donor]) if type(one) is type(place) and one] or [place])
    if isinstance(place, list):
        at = random.randrange(len(place) + 1)
        place[at : at + random.randrange(2)] = source[: random.randrange(2)]
    elif place and random.random() < 0.3:
        del place[random.choice(list(place))]
    elif source:
        place.update([random.choice(list(source.items()))])
    return root[0] if root else donor


def avro_schema(depth):
    pick = random.choice
    named = {"name": pick(["", "x.", "y."]) + pick("ABC"), **pick([{}, {}, {"aliases": [pick("ABC")]}, {"doc": "é\n"}])}

    def field(name):
        extra = pick([{}, {}, {"aliases": [name.upper()]}, {"order": "ignore", "tag": [1]}, {"type": "long", "default": 1}])
        return {"name": pick([name, name, name.upper()]), "type": avro_schema(depth - 1), **extra}

    return pick([
        lambda: pick(["null", "boolean", "int", "long", "float", "double", "bytes", "string", "A"]),
        lambda: pick([{"type": "int"}, {"type": "int", "logicalType": "date"}, {"avro.java.string": "String", "type": "string"}]),
        lambda: {"type": "enum", **named, "symbols": ["S", *random.sample("TUV", pick([0, 2]))], **pick([{}, {"default": "S"}])},
        lambda: {"type": "fixed", **named, "size": pick([1, 2]), **pick([{}, {"namespace": ""}, {"namespace": "x"}])},
        lambda: {"type": "array", "items": avro_schema(depth - 1)},
        lambda: {"type": "map", "values": avro_schema(depth - 1)},
        lambda: [avro_schema(depth - 1) for _ in range(pick([1, 2, 3]))],
        lambda: {"type": "record", **named, "fields": [field(name) for name in random.sample("abc", pick([1, 2, 3]))]},
    ][6 if depth == 3 else 0 : 8 if depth else 4])()


def avro(address, *java):
    registry, pairs, results, latest = Registry(address, "AVRO"), [], [], None
    for old in [avro_schema(3) for _ in range(600)]:
        changed = sorted({json.dumps(mutated(old, avro_schema(3))) for _ in range(25)})
        pairs += [(json.dumps(old), new) for new in changed]
    lines = subprocess.check_output(java, input="".join(f"{old}\t{new}\n" for old, new in pairs), encoding="utf-8")
    for (old, new), line in zip(pairs, lines.splitlines(), strict=True):
        if line:
            printed, result = line.split("\t")
            if old != latest:
                check_equal(registry.register(latest := old)["schema"], printed, f"the text of {old}")
            results.append(registry.reads_latest(new))
            check_equal(results[-1], result == "COMPATIBLE", f"{new} reads {old}")
    check(sum(results) > 1000 and results.count(False) > 1000, "too few pairs of one kind")
    step(f"{len(results)} pairs, of which {sum(results)} are compatible")


def document(depth):
    size = random.randrange(4)
    return random.choice([
        lambda: random.choice([None, True, -1, 0, 1, 2, 3, 4, 0.5, 1.5, "", "a", "ab", "bcd"]),
        lambda: [document(depth - 1) for _ in range(size)],
        lambda: {name: document(depth - 1) for name in random.sample("abc", size)},
    ][: 3 if depth else 1])()


def json_schema(depth):
    def inner():
        return json_schema(depth - 1) if depth and random.random() < 0.8 else random.random() < 0.5

    keywords = {
        "type type": lambda: random.sample(["null", "integer", "number", "string", "array", "object"], random.randint(1, 2)),
        "minimum maximum exclusiveMinimum multipleOf maxLength minItems maxProperties": lambda: random.randint(1, 3),
        "enum": lambda: [document(0), document(1)],
        "required": lambda: random.sample("abc", 1),
        "properties properties patternProperties dependencies": lambda: {random.choice("abc"): inner()},
        "items additionalItems additionalProperties additionalProperties not contains propertyNames if then": inner,
        # The registry assumes that the branches of a oneOf do not overlap, so it checks one like an anyOf.
        "anyOf anyOf allOf items": lambda: [inner(), inner()],
    }
    return {random.choice(names.split()): value() for names, value in random.choices(list(keywords.items()), k=random.randint(1, 3))}


def json_schemas(address):
    """No document may be valid only under the old schema of a compatible pair."""
    registry, validator, compatible = Registry(address, "JSON"), jsonschema.Draft7Validator, 0
    documents, is_schema = [document(depth) for depth in [0, 1, 2] * 30], validator(validator.META_SCHEMA).is_valid
    for old in filter(is_schema, (json_schema(2) for _ in range(250))):
        registry.register(json.dumps(old))
        # The library fails on additionalItems beside a boolean items.
        if re.search(r'"items": [tf]', json.dumps(old)):
            continue
        valid = list(filter(validator(old).is_valid, documents))
        for new in filter(is_schema, (mutated(old, json_schema(2)) for _ in range(10))):
            if new != old and not re.search(r'"items": [tf]', json.dumps(new)) and registry.reads_latest(json.dumps(new)):
                compatible += 1
                is_valid = validator(new).is_valid
                check_equal([one for one in valid if not is_valid(one)][:1], [], f"{json.dumps(old)} -> {json.dumps(new)}")
    check(compatible > 300, f"only {compatible} pairs are compatible")
    step(f"{compatible} compatible pairs")


if __name__ == "__main__":
    random.seed(1)
    main({"avro": avro, "protobuf": protobuf, "json": json_schemas})
