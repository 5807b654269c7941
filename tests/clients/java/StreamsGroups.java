import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeStreamsGroupsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.ThreadMetadata;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/** A word count of Kafka Streams with {@code group.protocol=streams}, and kafka-streams-groups. */
final class StreamsGroups {
    private static final String TOOL = "streams.StreamsGroupCommand";
    /** Of the application, and of its source topic. */
    private static final String NAME = Checks.unique("words");
    private static final Map<String, Long> COUNTS = new ConcurrentHashMap<>();

    private StreamsGroups() {
    }

    /** {@code streams-groups HOST:PORT STATE_DIRECTORY} */
    static void run(String bootstrap, String[] arguments) throws Exception {
        Tools tools = new Tools(bootstrap);
        try (Admin admin = Admin.create(Checks.configs(bootstrap))) {
            admin.createTopics(List.of(new NewTopic(NAME, 4, Checks.REPLICAS))).all().get();
            KafkaStreams one = instance(bootstrap, arguments[2], 1);
            count(bootstrap, 1);
            var internal = List.of(NAME + "-store-changelog", NAME + "-store-repartition");
            admin.describeTopics(internal).allTopicNames().get().values().forEach(topic -> Checks.equal(topic.partitions().size(), 4, topic.name()));
            Tools.contains(tools.ok("TopicCommand", "--describe", "--topic", internal.get(0)), "cleanup.policy=compact");
            Checks.step("the broker makes the internal topics");

            KafkaStreams other = instance(bootstrap, arguments[2], 2);
            Checks.eventually("the tasks are split", () -> tasks(one, ThreadMetadata::activeTasks) == 4 && tasks(other, ThreadMetadata::activeTasks) == 4);
            count(bootstrap, 2);
            Checks.eventually("each knows where the other answers queries", () ->
                    one.metadataForAllStreamsClients().size() == 2 && other.metadataForAllStreamsClients().size() == 2);
            tools.ok("ConfigCommand", "--group", NAME, "--alter", "--add-config", "streams.num.standby.replicas=1");
            Checks.eventually("each state has a copy", () -> tasks(one, ThreadMetadata::standbyTasks) + tasks(other, ThreadMetadata::standbyTasks) == 4);
            Tools.contains(tools.ok(TOOL, "--describe", "--group", NAME, "--members"), "STANDBY");
            Tools.contains(tools.ok(TOOL, "--describe", "--group", NAME, "--state"), "Stable");
            Tools.contains(tools.ok(TOOL, "--describe", "--group", NAME), internal.get(1));
            var withTopology = new DescribeStreamsGroupsOptions().includeTopologyDescription(true);
            var described = admin.describeStreamsGroups(List.of(NAME), withTopology).all().get().get(NAME);
            Checks.equal(described.topologyDescriptionStatus().name(), "NOT_STORED", "the topology description");
            Tools.contains(tools.ok("GroupsCommand", "--list", "--streams"), NAME);
            Checks.step("a second instance, standby tasks");

            send(bootstrap, List.of("fatal"));
            Checks.eventually("one asks, all stop", () -> one.state() == KafkaStreams.State.ERROR && other.state() == KafkaStreams.State.ERROR);
            Checks.eventually("the group is empty", () -> tools.ok(TOOL, "--list", "--state", "empty").contains(NAME));
            Tools.contains(tools.ok(TOOL, "--reset-offsets", "--group", NAME, "--input-topic", NAME, "--to-latest", "--execute"), NAME);
            Tools.contains(tools.ok(TOOL, "--delete-offsets", "--group", NAME, "--input-topic", NAME), "Successful");
            var offsets = admin.listConsumerGroupOffsets(NAME).partitionsToOffsetAndMetadata().get();
            Checks.check(offsets.keySet().stream().noneMatch(partition -> partition.topic().equals(NAME)), "offsets that were deleted: " + offsets);
            Tools.contains(tools.ok(TOOL, "--delete", "--group", NAME, "--delete-all-internal-topics"), "successful");
            Checks.eventually("its topics are gone", () -> !admin.listTopics().names().get().contains(internal.get(0)));
            Checks.step("shutdown, kafka-streams-groups");
        }
    }

    private static KafkaStreams instance(String bootstrap, String directory, int number) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(NAME)
                .peek((key, word) -> Integer.parseInt(word.substring(4)))
                .groupBy((key, word) -> word)
                .count(Materialized.as(Stores.inMemoryKeyValueStore("store")))
                .toStream()
                .foreach(COUNTS::put);
        Properties properties = new Properties();
        properties.putAll(Checks.configs(bootstrap, "group.protocol", "streams", "application.id", NAME,
                "state.dir", directory + "/" + number, "application.server", "localhost:" + (40_000 + number), "commit.interval.ms", 200,
                "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class));
        KafkaStreams streams = new KafkaStreams(builder.build(), properties);
        streams.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.SHUTDOWN_APPLICATION);
        streams.start();
        return streams;
    }

    private static int tasks(KafkaStreams streams, Function<ThreadMetadata, java.util.Set<?>> role) {
        return streams.metadataForLocalThreads().stream().mapToInt(thread -> role.apply(thread).size()).sum();
    }

    /** Sends twenty words once more; each is then counted so often. */
    private static void count(String bootstrap, long times) throws Exception {
        List<String> words = java.util.stream.IntStream.range(0, 20).mapToObj(n -> "word" + n).toList();
        send(bootstrap, words);
        Checks.eventually("each word is counted " + times + " times", () -> words.stream().allMatch(word -> COUNTS.getOrDefault(word, 0L) == times));
    }

    private static void send(String bootstrap, List<String> words) {
        try (var producer = RoundTrip.producer(Checks.configs(bootstrap))) {
            words.forEach(word -> producer.send(new ProducerRecord<>(NAME, RoundTrip.bytes(word), RoundTrip.bytes(word))));
        }
    }
}
