package main

import (
	"context"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
)

// firstOffset joins the group of the fourth argument, and prints the first offset that it gets from the topic of the third.
func firstOffset(ctx context.Context, bootstrap string) {
	member := client(bootstrap, kgo.ConsumeTopics(os.Args[3]), kgo.ConsumerGroup(os.Args[4]))
	defer member.Close()
	fetches := member.PollRecords(ctx, 1)
	must(fetches.Err(), "fetch")
	fmt.Println("resumed at", fetches.Records()[0].Offset)
}
