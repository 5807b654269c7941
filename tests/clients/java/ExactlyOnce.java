import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.LongDeserializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;

/**
 * Kafka Streams with {@code exactly_once_v2}: counts the numbers in the topic {@code numbers} by their last digit and writes each
 * count to the topic of its group protocol's name, while brokers and the application itself are killed.
 */
final class ExactlyOnce {
    private ExactlyOnce() {
    }

    /** {@code count HOST:PORT STATE_DIRECTORY PROTOCOL…}: an instance of the application of each protocol works until it is killed. */
    static void count(String bootstrap, String[] arguments) throws Exception {
        for (String protocol : List.of(arguments).subList(3, arguments.length)) {
            Object[] classic = {"session.timeout.ms", 6_000, "heartbeat.interval.ms", 1_000};
            start(bootstrap, arguments[2], protocol, protocol.equals("classic") ? classic : new Object[]{"num.stream.threads", 2});
        }
        Thread.sleep(Long.MAX_VALUE);
    }

    private static void start(String bootstrap, String directory, String protocol, Object... options) {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("numbers")
                .groupBy((key, number) -> number.substring(number.length() - 1), Grouped.with(Serdes.String(), Serdes.String()))
                .count(Materialized.as("store"))
                .toStream()
                .to(protocol, Produced.with(Serdes.String(), Serdes.Long()));
        Properties properties = new Properties();
        properties.putAll(Checks.configs(bootstrap,
                StreamsConfig.APPLICATION_ID_CONFIG, "exactly-once-" + protocol,
                StreamsConfig.STATE_DIR_CONFIG, directory,
                StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2,
                StreamsConfig.REPLICATION_FACTOR_CONFIG, (int) Checks.REPLICAS,
                // Every single count is written.
                StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0,
                StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class,
                StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class,
                "group.protocol", protocol,
                "reconnect.backoff.max.ms", 200));
        properties.putAll(Checks.configs(bootstrap, options));
        KafkaStreams streams = new KafkaStreams(builder.build(), properties);
        streams.setUncaughtExceptionHandler(error -> {
            System.out.println("a thread is replaced: " + error);
            return StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        streams.start();
    }

    /** {@code counted HOST:PORT TOTAL TOPIC}: of so many numbers each was counted once: the committed counts of a digit are 1, 2, 3… */
    static void counted(String bootstrap, String[] arguments) throws Exception {
        long total = Long.parseLong(arguments[2]);
        Map<String, Long> last = new HashMap<>();
        long seen = 0;
        var configs = Checks.configs(bootstrap, "isolation.level", "read_committed");
        try (var consumer = new KafkaConsumer<>(configs, new StringDeserializer(), new LongDeserializer())) {
            List<TopicPartition> partitions = new ArrayList<>();
            consumer.partitionsFor(arguments[3]).forEach(found -> partitions.add(new TopicPartition(arguments[3], found.partition())));
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            long deadline = System.nanoTime() + Duration.ofSeconds(120).toNanos();
            while (seen < total) {
                Checks.check(System.nanoTime() < deadline, seen + " of " + total + " numbers are counted");
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    Checks.equal(record.value(), last.getOrDefault(record.key(), 0L) + 1, "the next count of " + record.key());
                    last.put(record.key(), record.value());
                    seen++;
                }
            }
            // Nothing comes after the last one.
            Checks.equal(consumer.poll(Duration.ofSeconds(3)).count(), 0, "counts beyond the last");
        }
        Checks.step(total + " numbers are counted once each");
    }
}
