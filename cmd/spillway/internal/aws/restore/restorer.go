package restore

import (
	"context"
	"errors"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config configures a Restorer. All fields but PathStyle and Sleep are required.
type Config struct {
	AWS aws.Config
	// PathStyle puts the bucket into the path of URLs, which emulators may need.
	PathStyle bool
	Clock     queue.Clock
	// Progress gets a line for the user. It may be called concurrently.
	Progress func(string)
	// PollInterval is the time between two polls of a table or a stack.
	PollInterval time.Duration
	// Sleep waits until Clock has advanced. If it is nil, real time passes.
	Sleep func(context.Context, time.Duration) error
}

// Restorer restores the stacks of one account and region.
type Restorer struct {
	Config
	cloudformation *cloudformation.Client
	dynamodb       *dynamodb.Client
	account        *deployed.Account
	s3             *s3.Client
}

const (
	// faultTimeout is how long each AWS call waits for throttling or an outage to end.
	faultTimeout = 10 * time.Minute
	// storeAttempts is the most that cloud allows. No client waits for these requests.
	storeAttempts = 10
	// progressInterval is the time between two lines about the same step.
	progressInterval = time.Minute
)

// New returns a Restorer, without sending a request.
func New(c Config) *Restorer {
	if c.Sleep == nil {
		c.Sleep = backoff.Sleep
	}
	cfg := transient.Wait(c.AWS, transient.WaitOptions{
		Limit: faultTimeout, Backoff: queue.Backoff{First: c.PollInterval / 2, Last: 5 * c.PollInterval}, Notify: c.Progress,
	})
	return &Restorer{
		Config:         c,
		cloudformation: cloudformation.NewFromConfig(cfg),
		dynamodb:       dynamodb.NewFromConfig(cfg),
		account:        deployed.In(cfg),
		s3:             s3.NewFromConfig(cfg, func(o *s3.Options) { o.UsePathStyle = c.PathStyle }),
	}
}

// openStores opens a table with the stack's bucket. The drivers must see every attempt of a write, so their requests do not wait for
// an outage to end.
func (r *Restorer) openStores(table string, s *stack) (*cloud.Stores, error) {
	return cloud.New(r.AWS, cloud.Config{Table: table, Bucket: s.bucket, KMSKey: s.kmsKey, Attempts: storeAttempts})
}

// openReadable is openStores for a table that exists. It refuses one of a newer format.
func (r *Restorer) openReadable(ctx context.Context, table string, s *stack) (*cloud.Stores, error) {
	stores, err := r.openStores(table, s)
	if err != nil {
		return nil, err
	}
	return stores, storeformat.Check(ctx, stores.Meta)
}

// poll calls done until it returns true or an error. It has no time limit, and reports what it waits for.
func (r *Restorer) poll(ctx context.Context, what string, done func() (bool, error)) error {
	began := r.Clock()
	var reported time.Time
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if now := r.Clock(); reported.IsZero() {
			reported = now
			r.Progress("waiting for " + what)
		} else if now.Sub(reported) >= progressInterval {
			reported = now
			r.Progress("still waiting for " + what + ", after " + now.Sub(began).Round(time.Second).String())
		}
		if err := r.Sleep(ctx, r.PollInterval); err != nil {
			return err
		}
	}
}

// awsError describes a failed AWS call without the SDK's verbose wrapping. It returns nil for nil.
func awsError(op, subject string, err error) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	e := &queue.Error{Op: op, Subject: subject, Kind: queue.KindUnavailable, Message: transient.Describe(err)}
	if api, ok := errors.AsType[smithy.APIError](err); ok && !transient.Is(err) {
		e.Kind, e.Message = queue.KindConflict, api.ErrorMessage()+" ("+api.ErrorCode()+")"
	}
	if transient.IsDenied(err) {
		e.Kind = queue.KindDenied
	}
	return e
}

// hasCode reports whether err is an AWS error with the given code.
func hasCode(err error, code string) bool {
	api, ok := errors.AsType[smithy.APIError](err)
	return ok && api.ErrorCode() == code
}

// FormatTime formats a time as --time accepts it.
func FormatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
