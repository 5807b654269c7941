import java.util.*;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.types.BoundField;
import org.apache.kafka.common.protocol.types.Struct;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.security.authorizer.AclEntry;

/**
 * Two brokers refuse the same: {@code rights OURS KAFKAS}. Every API that ours offers is asked in its oldest and its newest version by
 * clients with no right, with one, with one beside all on the other types of resource, and with all on something else. Clients are told
 * apart by their loopback addresses; both brokers are open until they have ACLs.
 */
final class Rights {
    private static final List<ResourceType> TYPES =
            List.of(ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID, ResourceType.CLUSTER);
    private static final Set<Short> REFUSALS = Set.of((short) 29, (short) 30, (short) 31, (short) 53, (short) 64, (short) 65);
    /** Answers that leave out what may not be seen. */
    private static final Set<ApiKeys> LISTINGS = Set.of(ApiKeys.LIST_GROUPS, ApiKeys.LIST_TRANSACTIONS, ApiKeys.METADATA);

    private record Right(ResourceType type, String prefix, AclOperation operation) {
        AclBinding to(String host) {
            ResourcePattern pattern = type == ResourceType.CLUSTER ? new ResourcePattern(type, "kafka-cluster", PatternType.LITERAL)
                    : new ResourcePattern(type, prefix, prefix.equals("*") ? PatternType.LITERAL : PatternType.PREFIXED);
            return new AclBinding(pattern, new AccessControlEntry("User:*", host, operation, AclPermissionType.ALLOW));
        }

        @Override
        public String toString() {
            return operation + " on " + type + " " + prefix;
        }
    }

    private Rights() {
    }

    static void run(String ours, String[] arguments) throws Exception {
        List<List<Right>> clients = clients();
        String kafkas = arguments[2];
        Uuid ourTopic = prepare(ours, clients);
        Uuid kafkasTopic = prepare(kafkas, clients);
        Map<String, String> differences = new TreeMap<>();
        int asked = 0;
        int refused = 0;
        for (int number = 0; number < clients.size(); number++) {
            try (AnyRequest one = new AnyRequest(ours, host(number), ourTopic); AnyRequest other = new AnyRequest(kafkas, host(number), kafkasTopic)) {
                for (ApiKeys api : one.offered()) {
                    for (short version : new TreeSet<>(List.of(api.oldestVersion(), api.latestVersion(false)))) {
                        for (Map<String, Object> variant : AnyRequest.variants(api, version)) {
                            Set<String> got = verdict(api, "", one.ask(api, version, variant));
                            Set<String> expected = verdict(api, "", other.ask(api, version, variant));
                            asked++;
                            refused += expected.toString().contains("error_code") ? 1 : 0;
                            if (!got.equals(expected)) {
                                differences.putIfAbsent(api + " " + version + " " + variant, clients.get(number) + ": " + got + ", Kafka " + expected);
                            }
                        }
                    }
                }
            }
        }
        Checks.check(differences.isEmpty(), differences.entrySet().stream().map(Object::toString).collect(Collectors.joining("\n", "\n", "")));
        Checks.check(refused > asked / 4 && refused < asked, "rights make a difference");
        Checks.step(asked + " requests of " + clients.size() + " clients, " + refused + " refused, all as by Kafka");
    }

    private static String host(int client) {
        return "127.0.1." + (client + 1);
    }

    private static List<List<Right>> clients() {
        List<List<Right>> clients = new ArrayList<>();
        clients.add(List.of());
        clients.add(all("elsewhere", ResourceType.CLUSTER));
        for (ResourceType type : TYPES) {
            clients.add(all(AnyRequest.NAME, type, ResourceType.CLUSTER));
            for (AclOperation operation : new TreeSet<>(AclEntry.supportedOperations(type))) {
                Right right = new Right(type, AnyRequest.NAME, operation);
                List<Right> beside = all(AnyRequest.NAME, type, ResourceType.CLUSTER);
                beside.add(right);
                clients.addAll(List.of(List.of(right), beside));
            }
        }
        return clients;
    }

    private static List<Right> all(String prefix, ResourceType... but) {
        return TYPES.stream().filter(type -> !List.of(but).contains(type)).map(type -> new Right(type, prefix, AclOperation.ALL))
                .collect(Collectors.toCollection(ArrayList::new));
    }

    /** Makes the topic, the group, the transactional id and the ACLs; gives the topic's id. */
    private static Uuid prepare(String broker, List<List<Right>> clients) throws Exception {
        String name = AnyRequest.NAME;
        try (Admin admin = Admin.create(Checks.configs(broker))) {
            Uuid id = admin.createTopics(List.of(new NewTopic(name, 1, (short) 1))).topicId(name).get();
            admin.fenceProducers(List.of(name)).all().get();
            admin.alterConsumerGroupOffsets(name, Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(0))).all().get();
            List<AclBinding> bindings = new ArrayList<>(all("*").stream().map(right -> right.to("127.0.0.1")).toList());
            for (int number = 0; number < clients.size(); number++) {
                for (Right right : clients.get(number)) {
                    bindings.add(right.to(host(number)));
                }
            }
            admin.createAcls(bindings).all().get();
            Checks.eventually("the ACLs hold", () -> admin.describeAcls(AclBindingFilter.ANY).values().get().size() == bindings.size());
            return id;
        }
    }

    /** What an answer says of rights, and where: refusals, allowed operations, and whether a listing has the name. */
    private static Set<String> verdict(ApiKeys api, String path, Object value) {
        Set<String> found = new TreeSet<>();
        if (value instanceof Struct struct) {
            for (BoundField field : struct.schema().fields()) {
                found.addAll(verdict(api, path + "/" + field.def.name, struct.get(field)));
            }
        } else if (value instanceof Object[] elements) {
            Arrays.stream(elements).forEach(element -> found.addAll(verdict(api, path, element)));
        } else if (path.isEmpty() || path.endsWith("error_code") && REFUSALS.contains(value) || path.endsWith("authorized_operations")
                || LISTINGS.contains(api) && AnyRequest.NAME.equals(value)) {
            found.add(path + "=" + value);
        }
        return found;
    }
}
