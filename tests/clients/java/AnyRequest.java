import java.io.DataInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.*;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.MessageUtil;
import org.apache.kafka.common.protocol.types.*;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.ResponseHeader;

/**
 * A connection that asks any API in any version, by a request that is made from its schema: each list has one element, and each name is
 * {@link #NAME}. None of them waits, or takes anything away that a later one needs.
 */
final class AnyRequest implements AutoCloseable {
    static final String NAME = "mine";
    private static final String ABSENT = NAME + "-absent";
    private static final Object NULL = Optional.empty();
    private static final Object[] NONE = {};

    /** Fields by name for which zero, or one element, will not do. */
    private static final Map<String, Object> USUAL = Map.ofEntries(
            Map.entry("timeout_ms", 5_000), Map.entry("replica_id", -1), Map.entry("acks", (short) -1), Map.entry("validate_only", true),
            Map.entry("broker_id", 99), Map.entry("voter_id", 99), Map.entry("session_epoch", -1), Map.entry("current_leader_epoch", -1),
            Map.entry("producer_id", -1L), Map.entry("producer_epoch", (short) -1), Map.entry("duration_filter", -1L),
            Map.entry("response_partition_limit", 10), Map.entry("endpoint_type", (byte) 1), Map.entry("member_epoch", 7),
            Map.entry("forgotten_topics_data", NONE), Map.entry("states_filter", NONE), Map.entry("types_filter", NONE),
            Map.entry("state_filters", NONE), Map.entry("producer_id_filters", NONE), Map.entry("cursor", NULL), Map.entry("topology", NULL),
            Map.entry("resource_type", (byte) 2), Map.entry("resource_type_filter", (byte) 2), Map.entry("resource_pattern_type", (byte) 3),
            Map.entry("pattern_type_filter", (byte) 3), Map.entry("operation", (byte) 3), Map.entry("permission_type", (byte) 3));

    private final String[] address;
    private final InetAddress from;
    private final Uuid topicId;
    private Socket socket;

    AnyRequest(String broker, String from, Uuid topicId) throws IOException {
        this.address = broker.split(":");
        this.from = InetAddress.getByName(from);
        this.topicId = topicId;
    }

    /** The requests of an API that need different rights, as the fields in which they differ from the usual one. */
    static List<Map<String, Object>> variants(ApiKeys api, short version) {
        return switch (api) {
            case METADATA -> List.of(Map.of("topic_id", Uuid.ZERO_UUID), Map.of("topics", version == 0 ? NONE : NULL));
            case PRODUCE -> List.of(Map.of("transactional_id", NULL),
                    Map.of("records", MemoryRecords.withTransactionalRecords(Compression.NONE, 77, (short) 0, 0, new SimpleRecord(new byte[1]))));
            case FIND_COORDINATOR -> List.of(Map.of(), Map.of("key_type", (byte) 1), Map.of("key_type", (byte) 2));
            case INIT_PRODUCER_ID -> List.of(Map.of(), Map.of("transactional_id", NULL));
            case CREATE_TOPICS -> List.of(Map.of("name", ABSENT, "num_partitions", 1, "replication_factor", (short) 1, "assignments", NONE, "configs", NONE));
            case DELETE_TOPICS -> List.of(Map.of("name", ABSENT, "topic_names", new Object[] {ABSENT}, "topic_id", Uuid.ZERO_UUID));
            case DELETE_GROUPS -> List.of(Map.of("groups_names", new Object[] {ABSENT}));
            case OFFSET_DELETE -> List.of(Map.of("name", ABSENT));
            case OFFSET_FETCH -> List.of(Map.of("member_id", NULL, "member_epoch", -1));
            case WRITE_TXN_MARKERS -> List.of(Map.of("name", ABSENT));
            case DESCRIBE_CONFIGS, ALTER_CONFIGS, INCREMENTAL_ALTER_CONFIGS -> List.of(Map.of("configs", NONE),
                    Map.of("configs", NONE, "resource_type", (byte) 32), Map.of("configs", NONE, "resource_type", (byte) 4, "resource_name", "1"));
            default -> List.of(Map.of());
        };
    }

    List<ApiKeys> offered() throws IOException {
        Object[] keys = ((Struct) ask(ApiKeys.API_VERSIONS, (short) 0, Map.of())).getArray("api_keys");
        return Arrays.stream(keys).map(key -> ApiKeys.forId(((Struct) key).getShort("api_key"))).toList();
    }

    /** The answer, or the word that the connection was closed. */
    Object ask(ApiKeys api, short version, Map<String, Object> variant) throws IOException {
        if (socket == null) {
            socket = new Socket(address[0], Integer.parseInt(address[1]), from, 0);
            socket.setSoTimeout(60_000);
        }
        Struct body = (Struct) make("", api.messageType.requestSchemas()[version], variant);
        RequestHeader header = new RequestHeader(api, version, "any", 1);
        ByteBuffer head = MessageUtil.toByteBufferAccessor(header.data(), header.headerVersion()).buffer();
        ByteBuffer frame = ByteBuffer.allocate(4 + head.remaining() + body.sizeOf());
        body.writeTo(frame.putInt(frame.capacity() - 4).put(head));
        socket.getOutputStream().write(frame.array());
        try {
            DataInputStream input = new DataInputStream(socket.getInputStream());
            ByteBuffer answer = ByteBuffer.wrap(input.readNBytes(input.readInt()));
            ResponseHeader.parse(answer, api.responseHeaderVersion(version));
            return api.messageType.responseSchemas()[version].read(answer);
        } catch (EOFException closed) {
            close();
            return "closed";
        }
    }

    private Object make(String name, Type type, Map<String, Object> variant) {
        Object given = variant.getOrDefault(name, USUAL.get(name));
        if (given != null) {
            return given == NULL ? null : given;
        }
        if (type instanceof Schema schema) {
            Struct struct = new Struct(schema);
            Arrays.stream(schema.fields()).forEach(field -> struct.set(field, make(field.def.name, field.def.type, variant)));
            return struct;
        }
        if (type.isArray()) {
            return new Object[] {make("", type.arrayElementType().orElseThrow(), variant)};
        }
        return switch (((Type.DocumentedType) type).typeName().replace("COMPACT_", "").replace("NULLABLE_", "")) {
            case "BOOLEAN" -> name.endsWith("authorized_operations");
            case "INT8" -> (byte) 0;
            case "INT16" -> (short) 0;
            case "INT32", "UINT16" -> 0;
            case "INT64" -> 0L;
            case "FLOAT64" -> 1.0;
            case "UUID" -> topicId;
            case "STRING" -> NAME;
            case "BYTES" -> ByteBuffer.allocate(0);
            case "RECORDS" -> MemoryRecords.withRecords(Compression.NONE, new SimpleRecord(new byte[1]));
            case "TAGGED_FIELDS" -> new TreeMap<Integer, Object>();
            default -> throw new AssertionError("a field of type " + type);
        };
    }

    @Override
    public void close() throws IOException {
        if (socket != null) {
            socket.close();
            socket = null;
        }
    }
}
