import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.AuthorizationException;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;

/** Clients whose results the tests compare with the pages of the web console. */
final class ConsoleClients {
    private static final Duration POLL = Duration.ofMillis(100);

    private ConsoleClients() {
    }

    /** {@code all-groups BROKER CLIENT-ID}: one member of each type of group reads the topic "orders" until it is killed. */
    static void allGroups(String broker, String[] arguments) {
        Map<String, Object> common = Map.of("bootstrap.servers", broker, "client.id", arguments[2], "auto.commit.interval.ms", 200);
        List<Runnable> polls = new ArrayList<>();
        Map.of("billing", "classic", "shipping", "consumer").forEach((group, protocol) -> {
            var consumer = new KafkaConsumer<>(with(common, Map.of("group.id", group, "group.protocol", protocol)),
                    new StringDeserializer(), new StringDeserializer());
            consumer.subscribe(List.of("orders"));
            polls.add(() -> consumer.poll(POLL));
        });
        var worker = new KafkaShareConsumer<>(with(common, Map.of("group.id", "workers")), new StringDeserializer(), new StringDeserializer());
        worker.subscribe(List.of("orders"));
        polls.add(() -> worker.poll(POLL));
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream("orders", Consumed.with(Serdes.String(), Serdes.String())).foreach((key, value) -> { });
        new KafkaStreams(builder.build(), new StreamsConfig(
                with(common, Map.of("application.id", "totals", "group.protocol", "streams", "commit.interval.ms", 200)))).start();
        while (true) {
            polls.forEach(Runnable::run);
        }
    }

    /**
     * {@code verdicts BROKERS ADMIN-PASSWORD}: creates users with different permissions, and prints for each user and operation whether
     * it is allowed. Each user has a topic and a group named shop-java-USER, and untouched ones named shop-web-USER.
     */
    static void verdicts(String brokers, String[] arguments) throws Exception {
        Map<String, List<AclBinding>> users = new TreeMap<>(Map.of("none", List.of()));
        for (AclOperation operation : List.of(AclOperation.DESCRIBE, AclOperation.READ, AclOperation.WRITE, AclOperation.CREATE,
                AclOperation.DELETE, AclOperation.ALTER, AclOperation.DESCRIBE_CONFIGS, AclOperation.ALTER_CONFIGS)) {
            String user = operation.name().toLowerCase();
            boolean isOfGroups = Set.of(AclOperation.DESCRIBE, AclOperation.READ, AclOperation.DELETE).contains(operation);
            users.put(user, List.of(allow(user, ResourceType.TOPIC, operation), allow(user, isOfGroups ? ResourceType.GROUP : ResourceType.TOPIC, operation)));
        }
        users.put("operator", List.of(allow("operator", ResourceType.CLUSTER, AclOperation.DESCRIBE)));
        try (Admin admin = Admin.create(login(brokers, "admin", arguments[2]))) {
            ScramCredentialInfo scram = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096);
            admin.alterUserScramCredentials(users.keySet().stream()
                    .<UserScramCredentialAlteration>map(user -> new UserScramCredentialUpsertion(user, scram, "secret")).toList()).all().get();
            admin.createAcls(users.values().stream().flatMap(List::stream).toList()).all().get();
            List<String> names = users.keySet().stream().flatMap(user -> List.of("shop-java-" + user, "shop-web-" + user).stream()).toList();
            admin.createTopics(names.stream().map(name -> new NewTopic(name, 1, (short) 1)).toList()).all().get();
            try (var producer = producer(login(brokers, "admin", arguments[2]))) {
                for (String name : names) {
                    producer.send(new ProducerRecord<>(name, "first")).get();
                    Checks.known("the group", () -> reset(admin, name));
                }
            }
        }
        for (String user : users.keySet()) {
            Map<String, Object> configs = login(brokers, user, "secret");
            try (Admin admin = Admin.create(configs)) {
                operations(admin, configs, "shop-java-" + user).forEach(
                        (name, operation) -> System.out.println("verdict " + user + " " + name + " " + isAllowed(operation)));
            }
        }
    }

    private static Map<String, Callable<Object>> operations(Admin admin, Map<String, Object> configs, String own) {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, own);
        Map<String, Callable<Object>> all = new LinkedHashMap<>();
        all.put("list-topics", () -> admin.listTopics().names().get().contains(own));
        all.put("list-groups", () -> admin.listGroups().all().get().stream().anyMatch(group -> group.groupId().equals(own)));
        all.put("describe-topic", () -> admin.describeTopics(List.of(own)).allTopicNames().get());
        all.put("read", () -> {
            try (var consumer = new KafkaConsumer<>(with(configs, Map.of("fetch.max.wait.ms", 10)), new StringDeserializer(), new StringDeserializer())) {
                consumer.assign(List.of(new TopicPartition(own, 0)));
                consumer.seek(new TopicPartition(own, 0), 0);
                Checks.eventually("a record is read", () -> !consumer.poll(POLL).isEmpty());
                return true;
            }
        });
        all.put("send", () -> {
            try (var producer = producer(configs)) {
                return producer.send(new ProducerRecord<>(own, "x")).get();
            }
        });
        all.put("create", () -> admin.createTopics(List.of(new NewTopic(own + "-new", 1, (short) 1))).all().get());
        all.put("describe-configs", () -> admin.describeConfigs(List.of(resource)).all().get());
        all.put("alter-configs", () -> admin.incrementalAlterConfigs(
                Map.of(resource, List.of(new AlterConfigOp(new ConfigEntry("retention.ms", "-1"), AlterConfigOp.OpType.SET)))).all().get());
        all.put("add-partitions", () -> admin.createPartitions(Map.of(own, NewPartitions.increaseTo(2))).all().get());
        all.put("describe-group", () -> admin.describeClassicGroups(List.of(own)).all().get());
        all.put("reset", () -> reset(admin, own));
        all.put("delete-group", () -> admin.deleteConsumerGroups(List.of(own)).all().get());
        all.put("delete-topic", () -> admin.deleteTopics(List.of(own)).all().get());
        all.put("log-dirs", () -> admin.describeLogDirs(List.of(1)).allDescriptions().get());
        all.put("users", () -> admin.describeUserScramCredentials().all().get());
        all.put("acls", () -> admin.describeAcls(AclBindingFilter.ANY).values().get());
        return all;
    }

    private static boolean isAllowed(Callable<Object> operation) {
        try {
            return !Boolean.FALSE.equals(operation.call());
        } catch (Exception failure) {
            for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
                if (cause instanceof AuthorizationException) {
                    return false;
                }
            }
            throw new IllegalStateException(failure);
        }
    }

    private static Object reset(Admin admin, String name) throws Exception {
        admin.alterConsumerGroupOffsets(name, Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(0))).all().get();
        return true;
    }

    private static KafkaProducer<String, String> producer(Map<String, Object> configs) {
        return new KafkaProducer<>(configs, new StringSerializer(), new StringSerializer());
    }

    private static AclBinding allow(String user, ResourceType type, AclOperation operation) {
        ResourcePattern pattern = type == ResourceType.CLUSTER ? new ResourcePattern(type, "kafka-cluster", PatternType.LITERAL)
                : new ResourcePattern(type, "shop-", PatternType.PREFIXED);
        return new AclBinding(pattern, new AccessControlEntry("User:" + user, "*", operation, AclPermissionType.ALLOW));
    }

    private static Map<String, Object> login(String brokers, String user, String password) {
        return Map.of("bootstrap.servers", brokers, "security.protocol", "SASL_PLAINTEXT", "sasl.mechanism", "SCRAM-SHA-512", "sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"" + user + "\" password=\"" + password + "\";");
    }

    private static Map<String, Object> with(Map<String, Object> configs, Map<String, Object> more) {
        Map<String, Object> all = new HashMap<>(configs);
        all.putAll(more);
        return all;
    }
}
