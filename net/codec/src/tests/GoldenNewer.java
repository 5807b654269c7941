// Prints golden_newer.txt: the versions that the general codec lacks, as Kafka's own generated classes write them.
//
//     java -cp kafka-clients-4.3.1.jar:slf4j-api.jar GoldenNewer.java > golden_newer.txt
import java.nio.ByteBuffer;
import java.util.List;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.*;

public class GoldenNewer {
    static final Uuid ID = new Uuid(0x0102030405060708L, 0x090a0b0c0d0e0f10L);

    static void print(String name, ApiMessage message, int version) {
        ObjectSerializationCache cache = new ObjectSerializationCache();
        short v = (short) version;
        MessageSizeAccumulator size = new MessageSizeAccumulator();
        message.addSize(size, cache, v);
        ByteBuffer out = ByteBuffer.allocate(size.totalSize());
        message.write(new ByteBufferAccessor(out), cache, v);
        StringBuilder hex = new StringBuilder();
        for (byte b : out.array()) hex.append(String.format("%02x", b));
        System.out.println(name + " " + version + " " + hex);
    }

    public static void main(String[] arguments) {
        print("ListOffsetsRequest", new ListOffsetsRequestData().setReplicaId(-1).setIsolationLevel((byte) 1)
            .setTimeoutMs(1500).setTopics(List.of(new ListOffsetsRequestData.ListOffsetsTopic().setName("orders")
                .setPartitions(List.of(new ListOffsetsRequestData.ListOffsetsPartition()
                    .setPartitionIndex(7).setCurrentLeaderEpoch(9).setTimestamp(-6))))), 11);
        print("ListOffsetsResponse", new ListOffsetsResponseData().setThrottleTimeMs(3)
            .setTopics(List.of(new ListOffsetsResponseData.ListOffsetsTopicResponse().setName("orders")
                .setPartitions(List.of(new ListOffsetsResponseData.ListOffsetsPartitionResponse()
                    .setPartitionIndex(7).setErrorCode((short) 6).setTimestamp(1000).setOffset(42)
                    .setLeaderEpoch(9))))), 11);

        DescribeLogDirsRequestData describe = new DescribeLogDirsRequestData();
        describe.topics().add(
            new DescribeLogDirsRequestData.DescribableLogDirTopic().setTopic("orders").setPartitions(List.of(0, 7)));
        print("DescribeLogDirsRequest", describe, 5);
        print("DescribeLogDirsResponse", new DescribeLogDirsResponseData().setThrottleTimeMs(3).setErrorCode((short) 41)
            .setResults(List.of(new DescribeLogDirsResponseData.DescribeLogDirsResult().setErrorCode((short) 56)
                .setLogDir("/data").setTotalBytes(1000).setUsableBytes(42)
                .setTopics(List.of(new DescribeLogDirsResponseData.DescribeLogDirsTopic().setName("orders")
                    .setPartitions(List.of(new DescribeLogDirsResponseData.DescribeLogDirsPartition()
                        .setPartitionIndex(7).setPartitionSize(99).setOffsetLag(5).setIsFutureKey(true))))))), 5);

        AddRaftVoterRequestData add = new AddRaftVoterRequestData().setClusterId("cid").setTimeoutMs(1500)
            .setVoterId(3).setVoterDirectoryId(ID).setAckWhenCommitted(false);
        add.listeners().add(new AddRaftVoterRequestData.Listener().setName("RAFT").setHost("host").setPort(50001));
        print("AddRaftVoterRequest", add, 1);
        print("AddRaftVoterResponse", new AddRaftVoterResponseData().setThrottleTimeMs(3)
            .setErrorCode((short) 126).setErrorMessage("no"), 1);

        print("WriteTxnMarkersRequest", new WriteTxnMarkersRequestData().setMarkers(List.of(
            new WriteTxnMarkersRequestData.WritableTxnMarker().setProducerId(4000).setProducerEpoch((short) 3)
                .setTransactionResult(true).setCoordinatorEpoch(9).setTransactionVersion((byte) 2)
                .setTopics(List.of(new WriteTxnMarkersRequestData.WritableTxnMarkerTopic().setName("orders")
                    .setPartitionIndexes(List.of(0, 7)))))), 2);
        print("WriteTxnMarkersResponse", new WriteTxnMarkersResponseData().setMarkers(List.of(
            new WriteTxnMarkersResponseData.WritableTxnMarkerResult().setProducerId(4000)
                .setTopics(List.of(new WriteTxnMarkersResponseData.WritableTxnMarkerTopicResult().setName("orders")
                    .setPartitions(List.of(new WriteTxnMarkersResponseData.WritableTxnMarkerPartitionResult()
                        .setPartitionIndex(7).setErrorCode((short) 47))))))), 2);
    }
}
