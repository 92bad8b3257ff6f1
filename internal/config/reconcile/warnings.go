package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/awsarn"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/client"
)

// LogWarnings logs the warnings about entries that are valid, but may not do what their author expects. c reads the data
// to which the declarations have been applied.
func (d Declarations) LogWarnings(ctx context.Context, c *client.Client, logger *slog.Logger) {
	for _, r := range d {
		for _, warning := range r.warnings {
			logger.Warn(warning)
		}
		if !r.checksRetention {
			continue
		}
		switch warning, err := r.retentionWarning(ctx, c); {
		case err != nil: // no reason to fail a start
			logger.Warn("the retention of a queue could not be checked", "queue", r.topics[0], "error", err)
		case warning != "":
			logger.Warn(warning)
		}
	}
}

// LogNotices logs the declared attributes that have no effect. It is for checks, because a server logs them when it sets them.
func (d Declarations) LogNotices(logger *slog.Logger) {
	for _, r := range d {
		for _, n := range diagnose.NoticesOfChange(nil, r.attributes) {
			logger.Warn(n.Message, r.kind, r.name, "notice", n.Code)
		}
	}
}

// Account has the server's settings --aws-account, --aws-region and --aws-strict-account.
type Account struct {
	ID string
	// Region is that of the ARNs that declarations store, or "" if it is not set.
	Region string
	Strict bool
}

func (a Account) id() string { return cmp.Or(a.ID, awsapi.DefaultAccount) }

// checkAccounts treats the entry's ARNs of queues in other accounts as the server treats those of requests: it rejects
// them, or else adds a warning.
func (r *resource) checkAccounts(account Account) error {
	if r.deleted {
		return nil
	}
	arns := append(awsarn.RedriveSources(r.attributes["RedriveAllowPolicy"]), awsarn.RedriveTarget(r.attributes["RedrivePolicy"]), r.endpoint)
	for _, text := range arns {
		arn, _ := awsarn.Parse("sqs", text)
		switch {
		case arn.Account == "", arn.Account == account.id(), strings.HasPrefix(text, snsapi.LocalQueue):
		case account.Strict:
			return r.Errorf("%s is not in the server's account %s, and aws-strict-account refuses other accounts", text, account.id())
		default:
			r.warnings = append(r.warnings, fmt.Sprintf("%s: %s is not in the server's account %s, but refers to the local queue %s; "+
				"correct the ARN or aws-account", r.Where(), text, account.id(), arn.Name))
		}
	}
	return nil
}
