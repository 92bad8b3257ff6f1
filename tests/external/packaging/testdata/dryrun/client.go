package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

func main() {
	ctx := context.Background()
	c, err := client.New(os.Getenv("SPILLWAY_ENDPOINT"), client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Produce(ctx, "orders", []client.Message{{Body: []byte("hello")}}, client.Guard{}); err != nil {
		log.Fatal(err)
	}
	messages, err := c.Claim(ctx, "orders", "billing", client.ClaimOptions{Wait: 10 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	for _, message := range messages {
		fmt.Printf("received %s\n", message.Body)
	}
}
