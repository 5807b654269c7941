package main

import (
	"context"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
)

// members reads the topic of the third argument in the groups "consumer", by the new protocol, and "share". It prints each record
// until it is killed.
func members(ctx context.Context, bootstrap string) {
	read := func(group string, options ...kgo.Opt) {
		member := client(bootstrap, append(options, kgo.ConsumeTopics(os.Args[3]))...)
		for ctx.Err() == nil {
			member.PollFetches(ctx).EachRecord(func(record *kgo.Record) { fmt.Printf("%s %s\n", group, record.Value) })
		}
	}
	go read("share", kgo.ShareGroup("share"))
	read("consumer", kgo.ConsumerGroup("consumer"), kgo.ServerSideBalancer())
}
