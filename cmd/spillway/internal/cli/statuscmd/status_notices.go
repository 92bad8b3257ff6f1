package statuscmd

import (
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// maxNoticeTopics limits the names in one line, because most queues that subscribe to an SNS topic have a policy.
const maxNoticeTopics = 5

// noticeSummary returns one line for each kind of notice, with the topics that have it.
func noticeSummary(rows []wire.OverviewRow) (lines []string) {
	topics, messages := make(map[string][]string), make(map[string]string)
	for _, row := range rows {
		for _, n := range row.Notices {
			topics[n.Code] = append(topics[n.Code], row.Topic)
			messages[n.Code] = n.Message
		}
	}
	for _, code := range slices.Sorted(maps.Keys(topics)) {
		names := slices.Compact(slices.Sorted(slices.Values(topics[code])))
		lines = append(lines, render.Printable(fmt.Sprintf("notice for %s: %s", dependents.Abridge(names, maxNoticeTopics, ", "), messages[code])))
	}
	return lines
}
