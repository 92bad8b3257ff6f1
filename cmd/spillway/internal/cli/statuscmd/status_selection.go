package statuscmd

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// addSelectionFlags adds the flags of status that sort and filter the overview. The server validates their values.
func addSelectionFlags(c *cobra.Command, o *client.OverviewOptions) {
	c.Flags().StringVar(&o.Sort, "sort", "", "without arguments: sort by harm (the default) or name, or largest first by "+
		"ready, in_flight, delayed (waiting for a retry), topic_delayed, dead_letters, oldest_age, produce_rate or finish_rate")
	c.Flags().StringVar(&o.Filter, "filter", "", `without arguments: list only the rows with "problems", or only those with "errors"`)
	c.Flags().StringVar(&o.Search, "search", "", "without arguments: list only the rows whose topic or subscription name contains this text")
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		if len(args) > 0 && hasSelection(*o) {
			return exit.Usagef("--sort, --filter and --search apply to the list of all subscriptions: omit %q", strings.Join(args, " "))
		}
		return run(c, args)
	}
}

func hasSelection(o client.OverviewOptions) bool { return o != client.OverviewOptions{} }

// topicsOfRows returns the topics that have a row, in the order of their first rows.
func topicsOfRows(topics []*client.TopicEntry, rows []wire.OverviewRow) []*client.TopicEntry {
	position := make(map[string]int)
	for i, row := range slices.Backward(rows) {
		position[row.Topic] = i + 1
	}
	topics = slices.DeleteFunc(topics, func(t *client.TopicEntry) bool { return position[t.Name] == 0 })
	slices.SortFunc(topics, func(a, b *client.TopicEntry) int { return cmp.Compare(position[a.Name], position[b.Name]) })
	return topics
}
