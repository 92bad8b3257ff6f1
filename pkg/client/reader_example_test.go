package client_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/pkg/client"
)

// Any number of processes can run this code. They share the topic's segments.
func ExampleReader() {
	c, err := client.New("http://127.0.0.1:8080", client.Options{})
	if err != nil {
		panic(err)
	}
	reader, err := client.NewReader(c, "articles", client.ReaderOptions{Group: "index", Parallelism: 4})
	if err != nil {
		panic(err)
	}
	err = reader.Run(context.Background(), func(ctx context.Context, m *client.Received) error {
		body, err := m.Bytes(ctx)
		if err == nil {
			fmt.Printf("%s: %s\n", m.Key, body)
		}
		return err
	})
	if !errors.Is(err, client.ErrEndOfTopic) {
		panic(err)
	}
}
