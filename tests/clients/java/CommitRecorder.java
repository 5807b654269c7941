import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.kafka.clients.consumer.ConsumerInterceptor;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;

/** Records the offset commits that the broker has acknowledged to a console consumer. */
public final class CommitRecorder implements ConsumerInterceptor<byte[], byte[]> {
    private static final Map<TopicPartition, OffsetAndMetadata> ACKNOWLEDGED = new ConcurrentHashMap<>();

    /** Returns the sum of the last acknowledged offsets of a topic's partitions. */
    static long offsetSum(String topic) {
        return ACKNOWLEDGED.entrySet().stream().filter(entry -> entry.getKey().topic().equals(topic))
                .mapToLong(entry -> entry.getValue().offset()).sum();
    }

    @Override
    public void onCommit(Map<TopicPartition, OffsetAndMetadata> offsets) {
        ACKNOWLEDGED.putAll(offsets);
    }

    @Override
    public ConsumerRecords<byte[], byte[]> onConsume(ConsumerRecords<byte[], byte[]> records) {
        return records;
    }

    @Override
    public void configure(Map<String, ?> configs) {}

    @Override
    public void close() {}
}
