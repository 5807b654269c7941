// Readers for the log_kinds suite: `clients SCENARIO HOST:PORT ISOLATION TOPIC...` reads partition 0 of each topic from its start and
// prints a `topic offset key value` line for each record until it is killed.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

func followed() (committed bool, topics []string) {
	return os.Args[3] == "read_committed", os.Args[4:]
}

// printRecord escapes key and value: kafka-go also returns transaction markers, which are binary.
func printRecord(topic string, offset int64, key, value []byte) {
	escape := func(data []byte) string { return strings.Trim(strconv.Quote(string(data)), `"`) }
	fmt.Println(topic, offset, escape(key), escape(value))
}

func follow(ctx context.Context, bootstrap string) {
	committed, topics := followed()
	start := map[string]map[int32]kgo.Offset{}
	for _, topic := range topics {
		start[topic] = map[int32]kgo.Offset{0: kgo.NewOffset().AtStart()}
	}
	isolation := kgo.ReadUncommitted()
	if committed {
		isolation = kgo.ReadCommitted()
	}
	consumer := client(bootstrap, kgo.ConsumePartitions(start), kgo.FetchIsolationLevel(isolation), kgo.FetchMaxWait(500*time.Millisecond))
	for {
		fetches := consumer.PollFetches(ctx)
		must(fetches.Err(), "fetch")
		fetches.EachRecord(func(record *kgo.Record) { printRecord(record.Topic, record.Offset, record.Key, record.Value) })
	}
}

func saramaFollow(ctx context.Context, bootstrap string) {
	committed, topics := followed()
	config := saramaConfig(sarama.DefaultVersion)
	// sarama logs errors instead, and recovers from a change of leader.
	config.Consumer.Return.Errors = false
	if committed {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	connection, err := sarama.NewClient(strings.Split(bootstrap, ","), config)
	must(err, "open a client")
	consumer, err := sarama.NewConsumerFromClient(connection)
	must(err, "open a consumer")
	for _, topic := range topics {
		go func() {
			partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
			// sarama does not wait for a new leader here.
			for errors.Is(err, sarama.ErrNotLeaderForPartition) || errors.Is(err, sarama.ErrLeaderNotAvailable) {
				time.Sleep(100 * time.Millisecond)
				must(connection.RefreshMetadata(topic), "metadata of "+topic)
				partition, err = consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
			}
			must(err, "consume "+topic)
			for message := range partition.Messages() {
				printRecord(topic, message.Offset, message.Key, message.Value)
			}
			fail("sarama stopped reading %s", topic)
		}()
	}
	<-ctx.Done()
}

func kafkaGoFollow(ctx context.Context, bootstrap string) {
	committed, topics := followed()
	config := kafka.ReaderConfig{Brokers: strings.Split(bootstrap, ","), MaxWait: time.Second}
	if committed {
		config.IsolationLevel = kafka.ReadCommitted
	}
	for _, topic := range topics {
		config.Topic = topic
		reader := kafka.NewReader(config)
		go func() {
			for {
				message, err := reader.ReadMessage(ctx)
				if errors.Is(err, kafka.NotLeaderForPartition) || errors.Is(err, kafka.LeaderNotAvailable) {
					// The reader reports a change of leader and goes on.
					continue
				}
				must(err, "read "+topic)
				printRecord(topic, message.Offset, message.Key, message.Value)
			}
		}()
	}
	<-ctx.Done()
}
