package local_test

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
)

func Example() {
	ctx := context.Background()
	check := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	dir, err := os.MkdirTemp("", "spillway-")
	check(err)
	defer func() { check(os.RemoveAll(dir)) }()

	server, err := local.Start(ctx, local.Options{
		Dir:       dir,
		Listen:    "127.0.0.1:0",
		Tokens:    []local.Token{{Name: "app", Secret: "example-secret", Rights: []local.Right{local.RightAdmin}}},
		Retention: local.Retention{Age: 7 * 24 * time.Hour},
	})
	check(err)
	defer func() { check(server.Close(ctx)) }()

	c, err := client.New(server.URL(), client.Options{Token: "example-secret"})
	check(err)
	defer c.Close()
	_, err = c.CreateTopic(ctx, "orders", client.TopicConfig{})
	check(err)
	_, err = c.CreateSubscription(ctx, "orders", "billing", client.SubscriptionConfig{})
	check(err)
	_, err = c.Produce(ctx, "orders", []client.Message{{Body: []byte("order 17")}}, client.Guard{})
	check(err)
	messages, err := c.Claim(ctx, "orders", "billing", client.ClaimOptions{})
	check(err)
	fmt.Println(string(messages[0].Body))
	// Output: order 17
}
