// Scenarios for segmentio's kafka-go: round trips with every codec, and a group that resumes at its committed offset.

package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
)

const kafkaGoRecords = 100

func kafkaGoMessage(number int) kafka.Message {
	return kafka.Message{
		Key:     fmt.Appendf(nil, "key %d", number),
		Value:   fmt.Appendf(nil, "value %d", number),
		Headers: []kafka.Header{{Key: "number", Value: fmt.Append(nil, number)}},
	}
}

// kafkaGoFill creates a topic of one partition, writes kafkaGoRecords records to it and returns its name.
func kafkaGoFill(ctx context.Context, brokers []string, codec kafka.Compression) string {
	topic, address := unique("kafka-go"), kafka.TCP(brokers...)
	// The default transport is shared, and its cached metadata would lack the new topic.
	transport := &kafka.Transport{MetadataTTL: 200 * time.Millisecond}
	defer transport.CloseIdleConnections()
	admin := kafka.Client{Addr: address, Transport: transport}
	created, err := admin.CreateTopics(ctx, &kafka.CreateTopicsRequest{
		Topics: []kafka.TopicConfig{{Topic: topic, NumPartitions: 1, ReplicationFactor: int(replicas())}},
	})
	must(err, "CreateTopics")
	must(created.Errors[topic], "create a topic")
	writer := kafka.Writer{
		Addr: address, Transport: transport, Topic: topic, Compression: codec, RequiredAcks: kafka.RequireAll, BatchSize: kafkaGoRecords,
	}
	var messages []kafka.Message
	for number := range kafkaGoRecords {
		messages = append(messages, kafkaGoMessage(number))
	}
	must(writer.WriteMessages(ctx, messages...), "write")
	must(writer.Close(), "close the writer")
	return topic
}

// kafkaGoRead opens a reader, which must return the records from first to before end. A group member commits each one.
func kafkaGoRead(ctx context.Context, config kafka.ReaderConfig, first, end int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	// Closing a reader waits for its last fetch.
	config.MaxWait = 500 * time.Millisecond
	reader := kafka.NewReader(config)
	content := func(message kafka.Message) string {
		return fmt.Sprintf("%q %q %q", message.Key, message.Value, message.Headers)
	}
	for number := first; number < end; number++ {
		message, err := reader.ReadMessage(ctx)
		must(err, "read")
		check(message.Offset == int64(number), "offset %d, expected %d", message.Offset, number)
		check(content(message) == content(kafkaGoMessage(number)), "record %d is %s", number, content(message))
	}
	must(reader.Close(), "close the reader")
}

func kafkaGoRoundtrip(ctx context.Context, bootstrap string) {
	brokers := strings.Split(bootstrap, ",")
	for _, codec := range []kafka.Compression{0, kafka.Gzip, kafka.Snappy, kafka.Lz4, kafka.Zstd} {
		kafkaGoRead(ctx, kafka.ReaderConfig{Brokers: brokers, Topic: kafkaGoFill(ctx, brokers, codec)}, 0, kafkaGoRecords)
		step(fmt.Sprintf("round trip with %s", codec))
	}
}

func kafkaGoGroups(ctx context.Context, bootstrap string) {
	brokers := strings.Split(bootstrap, ",")
	config := kafka.ReaderConfig{
		Brokers: brokers, Topic: kafkaGoFill(ctx, brokers, 0), GroupID: unique("kafka-go"), JoinGroupBackoff: 200 * time.Millisecond,
	}
	kafkaGoRead(ctx, config, 0, kafkaGoRecords/2)
	kafkaGoRead(ctx, config, kafkaGoRecords/2, kafkaGoRecords)
	step("a new member resumes at the committed offset")
}
