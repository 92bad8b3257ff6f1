package client

import (
	"context"
	"fmt"
	"sync"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// resultWarnings reports the warnings of produce results, once per topic and warning.
type resultWarnings struct {
	onWarning func(string) // Options.OnWarning; may be nil
	reported  sync.Map     // of topicWarning
}

type topicWarning struct{ topic, code string }

// reportWarnings reports the warnings in the response to a produce request.
func (c *Client) reportWarnings(ctx context.Context, topic string, response any) {
	switch response := response.(type) {
	case *wire.RunsAnswer:
		for i := range response.Runs {
			c.warnOnce(ctx, topic, response.Runs[i].Warnings)
		}
	case *wire.ProduceAnswer:
		for i := range response.Results {
			c.warnOnce(ctx, topic, response.Results[i].Warnings)
		}
	}
}

func (c *Client) warnOnce(ctx context.Context, topic string, codes []string) {
	for _, code := range codes {
		if _, reported := c.warnings.reported.LoadOrStore(topicWarning{topic, code}, true); reported {
			continue
		}
		if c.warnings.onWarning != nil {
			c.warnings.onWarning(fmt.Sprintf("topic %s: %s: %s", topic, code, explainWarning(code)))
		} else {
			c.logger.WarnContext(ctx, explainWarning(code), "warning", code, "topic", topic)
		}
	}
}

func explainWarning(code string) string {
	switch code {
	case "delay_ignored":
		return `the topic is set to ignore the delay of messages; to allow delays, set "delays": "allowed" (spillway topic update TOPIC --delays allowed)`
	case "expires_before_visible":
		return "messages expire before their delay ends, and will never be delivered"
	default:
		return "the server stored messages with a warning"
	}
}
