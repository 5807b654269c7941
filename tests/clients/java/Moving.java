import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeSet;
import java.util.function.Consumer;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

/**
 * The applications of a cluster that is moved. "before" runs producers, two consumer groups and a Streams application
 * on the old cluster and stops them halfway. "after" lets them finish on the new cluster.
 */
final class Moving {
    private static final int WORDS = 10;
    private static final int BATCH = 100;
    private static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    private static final List<String> PROTOCOLS = List.of("classic", "consumer");

    private Moving() {
    }

    public static void main(String[] arguments) throws Exception {
        switch (arguments[0]) {
            case "before" -> before(arguments[1], Path.of(arguments[2]), Path.of(arguments[3]));
            case "pay" -> payWithOldTransactions(arguments[1]);
            case "resume" -> resume(arguments[1], arguments[2], arguments[3]);
            default -> after(arguments[1], Integer.parseInt(arguments[2]), Integer.parseInt(arguments[3]));
        }
    }

    /** Lowers transaction.version to 1, and commits ten transactions beside ten aborted ones. */
    private static void payWithOldTransactions(String bootstrap) throws Exception {
        try (Admin admin = Admin.create(Checks.configs(bootstrap))) {
            var lower = new FeatureUpdate((short) 1, FeatureUpdate.UpgradeType.SAFE_DOWNGRADE);
            admin.updateFeatures(Map.of("transaction.version", lower), new UpdateFeaturesOptions()).all().get();
            Checks.eventually("the feature is lowered", () -> admin.describeFeatures().featureMetadata().get()
                    .finalizedFeatures().get("transaction.version").maxVersionLevel() == 1);
        }
        try (var one = payer(bootstrap, "one"); var two = payer(bootstrap, "two")) {
            for (int round = 0; round < 10; round++) {
                pay(List.of(one, two), round);
            }
        }
    }

    /** Prints the first offset that a group gets. The group's name begins with its protocol. */
    private static void resume(String bootstrap, String topic, String group) throws Exception {
        var configs = Checks.configs(bootstrap, "group.id", group, "group.protocol", group.split("-")[0],
                "auto.offset.reset", "earliest", "max.poll.records", 1);
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            Checks.eventually("a record arrives", () -> {
                var records = consumer.poll(Duration.ofMillis(200));
                records.forEach(found -> System.out.println("resumed at " + found.offset()));
                return !records.isEmpty();
            });
        }
    }

    /** Creates the file `started` once all applications run, and stops them soon after the file `killed` exists. */
    private static void before(String bootstrap, Path started, Path killed) throws Exception {
        try (Admin admin = Admin.create(Checks.configs(bootstrap))) {
            var compacted = Map.of("cleanup.policy", "compact", "segment.ms", "500", "min.cleanable.dirty.ratio", "0.01");
            admin.createTopics(List.of(topic("orders", 3), topic("payments", 1), topic("lines", 2), topic("counts", 1),
                    topic("table", 1).configs(compacted),
                    topic("stamped", 1).configs(Map.of("message.timestamp.type", "LogAppendTime")))).all().get();
        }
        List<KafkaProducer<String, String>> producers = new ArrayList<>();
        CODECS.forEach(codec -> producers.add(producer(bootstrap, "compression.type", codec)));
        List<KafkaProducer<String, String>> payers = List.of(payer(bootstrap, "one"), payer(bootstrap, "two"));
        Path state = Files.createTempDirectory("moving");
        int rounds = 0;
        try (KafkaStreams streams = counter(bootstrap, state)) {
            for (int roundsLeft = 20; roundsLeft > 0; roundsLeft -= Files.exists(killed) ? 1 : 0) {
                send(producers.get(rounds % CODECS.size()), rounds);
                pay(payers, rounds++);
                if (!Files.exists(started) && streams.state() == KafkaStreams.State.RUNNING) {
                    Files.createFile(started);
                }
                Thread.sleep(100);
            }
            int lines = rounds * BATCH;
            Checks.eventually("the old cluster has the counts", () -> isCounted(bootstrap, lines));
        } finally {
            Utils.delete(state.toFile());
        }
        // The Streams application is stopped, so it counts these lines on the new cluster.
        send(producers.get(0), rounds++);
        producers.forEach(KafkaProducer::close);
        payers.forEach(KafkaProducer::close);
        int consumed = rounds * BATCH / 2;
        for (String protocol : PROTOCOLS) {
            consume(bootstrap, protocol, 0, consumed);
        }
        System.out.println("sent " + rounds + " " + consumed);
    }

    private static void after(String bootstrap, int rounds, int consumed) throws Exception {
        try (var producer = producer(bootstrap)) {
            send(producer, rounds);
        }
        int total = (rounds + 1) * BATCH;
        for (String protocol : PROTOCOLS) {
            consume(bootstrap, protocol, consumed, total);
        }
        Checks.step("each group has read each record once");
        try (var one = payer(bootstrap, "one"); var two = payer(bootstrap, "two")) {
            pay(List.of(one, two), rounds - 1);
        }
        Checks.eventually("each committed payment is there once", () -> {
            List<String> payments = new ArrayList<>();
            read(bootstrap, "payments", found -> payments.add(found.value()));
            return payments.size() == rounds && payments.stream().allMatch(value -> value.equals("committed"));
        });
        Path state = Files.createTempDirectory("moving");
        KafkaStreams streams = counter(bootstrap, state);
        try {
            Checks.eventually("the counts are exact", () -> isCounted(bootstrap, total));
        } finally {
            streams.close();
            Utils.delete(state.toFile());
        }
        Checks.step("the counts are exact");
    }

    private static NewTopic topic(String name, int partitions) {
        return new NewTopic(name, partitions, (short) 1);
    }

    private static KafkaProducer<String, String> producer(String bootstrap, Object... configs) {
        return new KafkaProducer<>(Checks.configs(bootstrap, configs), new StringSerializer(), new StringSerializer());
    }

    private static KafkaProducer<String, String> payer(String bootstrap, String id) {
        var producer = producer(bootstrap, "transactional.id", id);
        producer.initTransactions();
        return producer;
    }

    /** Order number n goes to partition n mod 3, at offset n / 3. */
    private static void send(KafkaProducer<String, String> producer, int round) {
        for (int n = round * BATCH; n < (round + 1) * BATCH; n++) {
            var order = new ProducerRecord<>("orders", n % 3, n % 7 == 0 ? null : "key-" + n, n % 11 == 0 ? null : "order");
            order.headers().add("number", Integer.toString(n).getBytes(StandardCharsets.UTF_8)).add("empty", null);
            producer.send(order);
            producer.send(new ProducerRecord<>("lines", "line-" + n, "word-" + n % WORDS));
            producer.send(new ProducerRecord<>("table", "key-" + n % 17, n % 5 == 0 ? null : "value-" + n));
        }
        producer.send(new ProducerRecord<>("stamped", "round " + round));
        producer.flush();
    }

    /** Writes two interleaved transactions, and aborts one of them. */
    private static void pay(List<KafkaProducer<String, String>> payers, int round) {
        var commits = payers.get(round % 2);
        var aborts = payers.get(1 - round % 2);
        payers.forEach(KafkaProducer::beginTransaction);
        aborts.send(new ProducerRecord<>("payments", "aborted"));
        commits.send(new ProducerRecord<>("payments", "committed"));
        aborts.flush();
        commits.commitTransaction();
        aborts.abortTransaction();
    }

    /** A group must get exactly the orders from `first` up to `end`, and commits its position after them. */
    private static void consume(String bootstrap, String protocol, int first, int end) {
        var configs = Checks.configs(bootstrap, "group.id", "billing-" + protocol, "group.protocol", protocol,
                "auto.offset.reset", "earliest", "enable.auto.commit", false);
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            var numbers = new TreeSet<Integer>();
            Map<TopicPartition, OffsetAndMetadata> positions = new HashMap<>();
            long deadline = System.nanoTime() + Duration.ofSeconds(90).toNanos();
            while (numbers.size() < end - first) {
                Checks.check(System.nanoTime() < deadline, "the group has read only " + numbers.size() + " orders");
                for (var found : consumer.poll(Duration.ofMillis(200))) {
                    int n = Integer.parseInt(new String(found.headers().lastHeader("number").value(), StandardCharsets.UTF_8));
                    Checks.equal(found.offset(), (long) n / 3, "the offset of order " + n);
                    if (n < end) {
                        Checks.check(n >= first && numbers.add(n), "order " + n + " is read twice");
                        var position = new OffsetAndMetadata(found.offset() + 1, found.leaderEpoch(), "");
                        positions.put(new TopicPartition("orders", found.partition()), position);
                    }
                }
            }
            consumer.commitSync(positions);
        }
    }

    /** Starts an application that counts words exactly once, through a repartition topic and a changelog. */
    private static KafkaStreams counter(String bootstrap, Path state) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream("lines", Consumed.with(Serdes.String(), Serdes.String()))
                .groupBy((key, word) -> word, Grouped.with(Serdes.String(), Serdes.String()))
                .count()
                .toStream()
                .mapValues(count -> Long.toString(count))
                .to("counts", Produced.with(Serdes.String(), Serdes.String()));
        Properties properties = new Properties();
        properties.putAll(Checks.configs(bootstrap, "application.id", "counter", "state.dir", state.toString(),
                "processing.guarantee", "exactly_once_v2", "commit.interval.ms", 200, "repartition.purge.interval.ms", 1000));
        KafkaStreams streams = new KafkaStreams(builder.build(), properties);
        streams.start();
        return streams;
    }

    private static boolean isCounted(String bootstrap, int lines) {
        Map<String, Integer> counts = new HashMap<>();
        read(bootstrap, "counts", found -> counts.put(found.key(), Integer.parseInt(found.value())));
        Checks.check(counts.values().stream().allMatch(count -> count <= lines / WORDS), "a line is counted twice: " + counts);
        return counts.size() == WORDS && counts.values().stream().allMatch(count -> count == lines / WORDS);
    }

    /** Reads the committed records of a topic with one partition. */
    private static void read(String bootstrap, String topic, Consumer<ConsumerRecord<String, String>> each) {
        var configs = Checks.configs(bootstrap, "isolation.level", "read_committed", "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new StringDeserializer())) {
            var partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                consumer.poll(Duration.ofMillis(200)).forEach(each);
            }
        }
    }
}
