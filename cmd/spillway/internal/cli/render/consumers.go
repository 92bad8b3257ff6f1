package render

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// shownConsumers keeps a long list from pushing the diagnosis off the screen. The server lists stopped consumers first.
const shownConsumers = 10

// ConsumersText formats a subscription's consumers, to follow its other rows.
func ConsumersText(st *wire.SubscriptionStatus) string {
	var text string
	if len(st.Consumers) > 0 {
		t := NewTable("CONSUMER", "IN FLIGHT", "EXPIRED", "LAST SEEN")
		unattributed := st.InFlight
		for i, c := range st.Consumers {
			unattributed -= min(unattributed, c.InFlight)
			seen := TimeAndAge(c.LastSeenAt)
			if c.Silent {
				seen += ", silent"
			}
			if i < shownConsumers {
				t.Add(c.Name, units.Group(c.InFlight), units.Group(c.Expired), seen)
			}
		}
		text = "\n" + t.String()
		if more := len(st.Consumers) - shownConsumers; more > 0 {
			text += fmt.Sprintf("--output json lists %d more.\n", more)
		}
		if unattributed > 0 {
			text += fmt.Sprintf("The consumer of %s in flight is unknown.\n", MessageCount(unattributed))
		}
	}
	if st.ConsumersUnavailable != "" {
		text += "\n" + Printable(st.ConsumersUnavailable) + "\n"
	}
	return text
}
