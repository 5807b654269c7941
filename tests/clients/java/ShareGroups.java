import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Function;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.GroupNotEmptyException;
import org.apache.kafka.common.serialization.StringDeserializer;

/** KafkaShareConsumer, and kafka-share-groups. */
final class ShareGroups {
    private static final String TOOL = "consumer.group.ShareGroupCommand";
    private static final String CONFIGS = "ConfigCommand";

    private final String bootstrap;
    private final Tools tools;
    /** Of the group, and of its topic. */
    private final String name = Checks.unique("sharers");
    /** The count of each delivery of each offset. */
    private final Map<Long, List<Integer>> deliveries = new TreeMap<>();

    private ShareGroups(String bootstrap, Admin admin) throws Exception {
        this.bootstrap = bootstrap;
        tools = new Tools(bootstrap);
        admin.createTopics(List.of(new NewTopic(name, 1, Checks.REPLICAS))).all().get();
        tools.ok(CONFIGS, "--group", name, "--alter", "--add-config", "share.auto.offset.reset=earliest");
        try (var producer = RoundTrip.producer(Checks.configs(bootstrap))) {
            for (int n = 0; n < 1_000; n++) {
                producer.send(new ProducerRecord<>(name, RoundTrip.bytes("" + n)));
            }
        }
    }

    static void run(String bootstrap, String[] arguments) throws Exception {
        try (Admin admin = Admin.create(Checks.configs(bootstrap))) {
            new ShareGroups(bootstrap, admin).twoMembers();
            new ShareGroups(bootstrap, admin).deadLetters(admin);
            new ShareGroups(bootstrap, admin).administered(admin);
        }
    }

    /** {@code members HOST:PORT TOPIC}: reads in the groups "consumer" and "share", and prints each record, until it is killed. */
    static void members(String bootstrap, String[] arguments) {
        var text = new StringDeserializer();
        var consumer = new KafkaConsumer<>(
                Checks.configs(bootstrap, "group.id", "consumer", "group.protocol", "consumer", "auto.offset.reset", "earliest"), text, text);
        var sharer = new KafkaShareConsumer<>(Checks.configs(bootstrap, "group.id", "share"), text, text);
        consumer.subscribe(List.of(arguments[2]));
        sharer.subscribe(List.of(arguments[2]));
        while (true) {
            consumer.poll(Duration.ofMillis(50)).forEach(record -> System.out.println("consumer " + record.value()));
            sharer.poll(Duration.ofMillis(50)).forEach(record -> System.out.println("share " + record.value()));
        }
    }

    private KafkaShareConsumer<String, String> member(Object... options) {
        var configs = Checks.configs(bootstrap, options);
        configs.putAll(Map.of("group.id", name, "share.acknowledgement.mode", "explicit", "fetch.max.wait.ms", 100));
        var member = new KafkaShareConsumer<>(configs, new StringDeserializer(), new StringDeserializer());
        member.subscribe(List.of(name));
        return member;
    }

    /** Polls once and says what becomes of each record; gives how many there were. */
    private int work(KafkaShareConsumer<String, String> member, Function<Long, AcknowledgeType> verdict) {
        var records = member.poll(Duration.ofMillis(50));
        for (ConsumerRecord<String, String> record : records) {
            Checks.equal(record.value(), "" + record.offset(), "a record");
            deliveries.computeIfAbsent(record.offset(), offset -> new ArrayList<>()).add(record.deliveryCount().orElseThrow().intValue());
            member.acknowledge(record, verdict.apply(record.offset()));
        }
        member.commitSync().values().forEach(error -> Checks.equal(error.orElse(null), null, "an acknowledgement"));
        return records.count();
    }

    private void twoMembers() throws Exception {
        Function<Long, AcknowledgeType> verdict = offset ->
                offset == 7 ? AcknowledgeType.RELEASE : offset == 8 ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
        Object[] few = {"share.acquire.mode", "record_limit", "max.poll.records", 30};
        try (var one = member(few); var other = member(few)) {
            Checks.eventually("one gets some", () -> work(one, verdict) > 0);
            Checks.eventually("the other gets some", () -> work(other, verdict) > 0);
            Checks.eventually("all is delivered", () -> {
                Checks.check(work(one, verdict) <= 30 && work(other, verdict) <= 30, "no more than max.poll.records");
                return deliveries.size() == 1_000 && deliveries.get(7L).size() == 5;
            });
            Checks.equal(work(one, verdict) + work(other, verdict), 0, "records after the last");
        }
        deliveries.forEach((offset, counts) -> Checks.equal(counts, offset == 7 ? List.of(1, 2, 3, 4, 5) : List.of(1), "deliveries of " + offset));
        Checks.step("two members of one partition accept, release and reject");
    }

    private void deadLetters(Admin admin) throws Exception {
        String topic = "dlq." + name;
        var allowed = Map.of("errors.deadletterqueue.group.enable", "true");
        admin.createTopics(List.of(new NewTopic(topic, 1, Checks.REPLICAS).configs(allowed))).all().get();
        tools.refused("__", CONFIGS, "--group", name, "--alter", "--add-config", "errors.deadletterqueue.topic.name=__dlq");
        tools.ok(CONFIGS, "--group", name, "--alter", "--add-config",
                "errors.deadletterqueue.topic.name=" + topic + ",errors.deadletterqueue.copy.record.enable=true");
        Function<Long, AcknowledgeType> verdict = offset ->
                offset == 7 ? AcknowledgeType.RELEASE : offset == 8 ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
        var text = new StringDeserializer();
        List<String> letters = new ArrayList<>();
        try (var member = member(); var reader = new KafkaConsumer<>(Checks.configs(bootstrap, "auto.offset.reset", "earliest"), text, text)) {
            reader.assign(List.of(new TopicPartition(topic, 0)));
            Checks.eventually("both records are in the dead-letter topic", () -> {
                work(member, verdict);
                for (var letter : reader.poll(Duration.ofMillis(50))) {
                    StringBuilder line = new StringBuilder(letter.value());
                    letter.headers().forEach(header -> line.append(" " + header.key() + "=" + text.deserialize(topic, header.value())));
                    letters.add(line.toString());
                }
                return letters.size() >= 2;
            });
        }
        String form = "%d __dlq.errors.topic=" + name + " __dlq.errors.partition=0 __dlq.errors.offset=%1$d __dlq.errors.group=" + name
                + " __dlq.errors.delivery.count=%d __dlq.errors.message=Offset %s.";
        var expected = List.of(form.formatted(8, 1, "rejected by client"), form.formatted(7, 5, "delivery count exceeded the threshold"));
        Checks.equal(letters, expected, "the dead letters");
        Checks.step("a rejected record and an exhausted one reach the dead-letter topic");
    }

    private void standsAt(Object start, int lag) throws Exception {
        String row = "(?s).*" + name + " +0 +" + start + " +" + lag + "\\s.*";
        Checks.eventually("the group is at " + start, () -> tools.ok(TOOL, "--describe", "--group", name).matches(row));
    }

    private void administered(Admin admin) throws Exception {
        Map<TopicPartition, Long> nearEnd = Map.of(new TopicPartition(name, 0), 990L);
        for (int expected : new int[]{1_000, 10}) {
            deliveries.clear();
            try (var member = member()) {
                Checks.eventually("all is delivered", () -> work(member, offset -> AcknowledgeType.ACCEPT) == 0 && deliveries.size() == expected);
                // Apache Kafka shows the start from before the last acknowledgement.
                standsAt("kafka".equals(System.getenv("CHRONIK_TEST_SUBJECT")) ? "\\d{1,3}" : 1_000, 0);
                Tools.contains(tools.ok(TOOL, "--describe", "--group", name, "--members"), name + ":0");
                Tools.contains(tools.ok(TOOL, "--describe", "--group", name, "--state"), "Stable");
                Checks.refused(GroupNotEmptyException.class, () -> admin.deleteShareGroups(List.of(name)).all().get());
                Checks.refused(GroupNotEmptyException.class, () -> admin.alterShareGroupOffsets(name, nearEnd).all().get());
                Tools.contains(tools.ok(TOOL, "--delete-offsets", "--group", name, "--topic", name), "not empty");
            }
            admin.alterShareGroupOffsets(name, nearEnd).all().get();
            standsAt(990, 10);
        }
        tools.ok(TOOL, "--reset-offsets", "--group", name, "--topic", name, "--to-earliest", "--execute");
        standsAt(0, 1_000);
        Tools.contains(tools.ok("consumer.ConsoleShareConsumer", "--group", name, "--topic", name, "--max-messages", "3"), "0\n1\n2\n");
        Tools.contains(tools.ok(TOOL, "--list"), name);
        Tools.contains(tools.ok("GroupsCommand", "--list", "--share"), name);
        Tools.contains(tools.ok(CONFIGS, "--entity-type", "groups", "--describe"), "share.auto.offset.reset=earliest");
        tools.refused("share.delivery.count.limit", CONFIGS, "--group", name, "--alter", "--add-config", "share.delivery.count.limit=11");
        Tools.contains(tools.ok(TOOL, "--delete-offsets", "--group", name, "--topic", name), "Successful");
        Checks.check(!tools.ok(TOOL, "--describe", "--group", name).matches("(?s).*" + name + " +0 .*"), "its offsets are gone");
        admin.alterShareGroupOffsets(name, nearEnd).all().get();
        Tools.contains(tools.ok(TOOL, "--delete", "--group", name), "successful");
        Checks.check(!tools.ok(TOOL, "--list").contains(name), "the group is gone");
        Checks.step("kafka-share-groups, kafka-console-share-consumer, kafka-configs");
    }
}
