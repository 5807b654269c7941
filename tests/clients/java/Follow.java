// The Java reader of the log_kinds suite.

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import org.apache.kafka.common.TopicPartition;

/**
 * {@code follow HOST:PORT ISOLATION TOPIC...} reads partition 0 of each topic from its start and prints a
 * {@code topic offset key value} line for each record until it is killed. It prints
 * {@code @topic position} whenever a position changes.
 */
final class Follow {
    private Follow() {
    }

    static void run(String bootstrap, String[] arguments) {
        var partitions = Arrays.stream(arguments).skip(3).map(topic -> new TopicPartition(topic, 0)).toList();
        var configs = Checks.configs(bootstrap, "isolation.level", arguments[2], "auto.offset.reset", "earliest");
        try (var consumer = RoundTrip.consumer(configs)) {
            consumer.assign(partitions);
            var positions = new HashMap<TopicPartition, Long>();
            while (true) {
                for (var record : consumer.poll(Duration.ofMillis(500))) {
                    System.out.println(record.topic() + " " + record.offset() + " " + text(record.key()) + " " + text(record.value()));
                }
                for (var partition : partitions) {
                    Long position = consumer.position(partition);
                    if (!position.equals(positions.put(partition, position))) {
                        System.out.println("@" + partition.topic() + " " + position);
                    }
                }
            }
        }
    }

    private static String text(byte[] bytes) {
        return bytes == null ? "" : new String(bytes, StandardCharsets.UTF_8);
    }
}
