package messagecmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func jobQueueDelete(env *app.Env) *cobra.Command {
	c := env.APICommand("delete QUEUE", "Delete a job queue with its jobs, results and dead letters",
		func(ctx context.Context, s *app.Connection, args []string) error {
			jobs, err := deletableQueue(ctx, s, args[0])
			if err != nil {
				return err
			}
			names, err := jobqueue.Delete(ctx, s.Client, jobs)
			if err != nil {
				return err
			}
			return s.PrintLine(map[string][]string{"topics": names}, "deleted topics: %s", strings.Join(names, ", "))
		})
	c.Long = c.Short + `.

It deletes only the topics that the queue has created, and whose names still begin with QUEUE.`
	return env.Destructive(c, func(ctx context.Context, s *app.Connection, args []string) (loss app.Loss, _ error) {
		jobs, err := deletableQueue(ctx, s, args[0])
		if err != nil {
			return loss, err
		}
		own, err := jobqueue.OwnTopics(ctx, s.Client, jobs)
		var described []string
		for _, t := range own {
			messages := t.Messages.Stored + t.Messages.Delayed
			loss.Messages, loss.More = loss.Messages+messages, loss.More || t.Messages.DelayedMore
			described = append(described, fmt.Sprintf("%s (%s)", t.Name, render.MessageCount(messages)))
		}
		loss.Effect = "permanently delete these topics: " + strings.Join(described, ", ")
		return loss, err
	})
}

// deletableQueue returns the jobs' topic of the queue that has this name as its own.
func deletableQueue(ctx context.Context, s *app.Connection, name string) (*client.Topic, error) {
	t, err := s.Client.GetTopic(ctx, name)
	if err != nil {
		return nil, explainMissingQueue(err, name)
	}
	refusal := &queue.Error{Kind: queue.KindConflict, Code: queue.CodeNotJobQueue}
	switch mark := jobqueue.MarkOf(t); {
	case mark.Part != record.PartJobs:
		refusal.Message = name + " is a link, or a topic that is not a job queue"
	case mark.Backfill:
		refusal.Message = name + " is a backfill; delete it with: " + render.CommandOn("backfill remove", name, "")
	default:
		return t, nil
	}
	return nil, refusal
}
