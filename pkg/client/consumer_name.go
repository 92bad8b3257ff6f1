package client

import (
	"os"
	"strconv"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ConsumerStatus describes a consumer in a subscription's status.
type ConsumerStatus = wire.ConsumerStatus

// consumerName validates Options.ConsumerName, or returns its default.
func consumerName(name string) (string, error) {
	if name != "" {
		return name, queue.ValidateConsumerName("consumer_name", name)
	}
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return queue.SanitizeConsumerName(host + ":" + strconv.Itoa(os.Getpid())), nil
}
