// Prints golden_records.txt: the keys and values of __transaction_state as Kafka's own generated classes write them.
//
//     java -cp kafka-transaction-coordinator-4.3.1.jar:kafka-clients-4.3.1.jar:slf4j-api.jar GoldenRecords.java > golden_records.txt
import java.nio.ByteBuffer;
import java.util.List;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.coordinator.transaction.generated.*;

public class GoldenRecords {
    static void print(String name, Message message, int version) {
        byte[] bytes = MessageUtil.toVersionPrefixedBytes((short) version, message);
        StringBuilder hex = new StringBuilder();
        for (byte b : bytes) hex.append(String.format("%02x", b));
        System.out.println(name + " " + hex);
    }

    static TransactionLogValue value(int state) {
        return new TransactionLogValue().setProducerId(4000).setProducerEpoch((short) 3).setTransactionTimeoutMs(60000)
            .setTransactionStatus((byte) state).setTransactionLastUpdateTimestampMs(1700000000001L);
    }

    static List<TransactionLogValue.PartitionsSchema> partitions() {
        return List.of(
            new TransactionLogValue.PartitionsSchema().setTopic("orders").setPartitionIds(List.of(0, 7)),
            new TransactionLogValue.PartitionsSchema().setTopic("prices").setPartitionIds(List.of(2)));
    }

    public static void main(String[] arguments) {
        print("key", new TransactionLogKey().setTransactionalId("moves-ü"), 0);
        print("empty", value(0).setTransactionPartitions(null).setTransactionStartTimestampMs(-1), 1);
        print("complete", value(4).setTransactionPartitions(List.of()).setTransactionStartTimestampMs(1700000000000L)
            .setPreviousProducerId(4000).setClientTransactionVersion((short) 2), 1);
        print("ongoing-0", value(1).setTransactionPartitions(partitions()).setTransactionStartTimestampMs(1700000000000L), 0);
        print("ongoing-1", value(1).setTransactionPartitions(partitions()).setTransactionStartTimestampMs(1700000000000L)
            .setPreviousProducerId(4000).setNextProducerId(5000).setClientTransactionVersion((short) 2), 1);
    }
}
