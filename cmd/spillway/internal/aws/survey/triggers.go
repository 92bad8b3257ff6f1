package survey

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/lambda"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// concurrentTopics limits the topics that are read at once.
	concurrentTopics = 16
	// concurrentFunctions is small, because Lambda allows an account 15 such requests a second.
	concurrentFunctions = 2
)

// triggers reads the triggers from the table, because the API would take a request for each topic, and measure every backlog.
func (s *surveyor) triggers(ctx context.Context) {
	f := s.facts
	if f.TableName == "" || f.BucketName == "" {
		f.Triggers.Failure = notLookedUp("name both with --table and --bucket, or the stack with --stack")
		return
	}
	var found doctor.Triggers
	stores, err := cloud.New(s.cfg, cloud.Config{Table: f.TableName, Bucket: f.BucketName})
	if err == nil {
		found, err = readTriggers(ctx, stores.Meta)
	}
	s.describeTargets(ctx, found.Calling)
	f.Triggers = factOf(found, err, func(found doctor.Triggers) doctor.Triggers { return found })
}

// readTriggers skips damaged topics, which the overview reports.
func readTriggers(ctx context.Context, records meta.Store) (found doctor.Triggers, _ error) {
	var names []*record.Name
	for name, err := range meta.Records[*record.Name](ctx, records, meta.Range{PK: record.NamespacePK, IncludeDamaged: true}) {
		if err != nil {
			return found, err
		}
		if !name.IsLink() {
			names = append(names, name)
		}
	}
	topics := dryrun.System(records, dryrun.Options{}).Catalog
	maps, errs := make([]*catalog.Map, len(names)), make([]error, len(names))
	parallel.ForAtMost(concurrentTopics, len(names), func(i int) { maps[i], errs[i] = topics.OpenID(ctx, names[i].Name, names[i].Topic) })
	for i, m := range maps {
		if _, damaged := meta.AsDamaged(errs[i]); damaged || queue.Is(errs[i], queue.KindNotFound) {
			continue
		}
		if errs[i] != nil {
			return doctor.Triggers{}, errs[i]
		}
		fansOut := false
		for _, sub := range m.Triggered() {
			c := sub.Trigger.TriggerConfig
			if c.Function == "" && c.URL == "" {
				fansOut = true
				continue
			}
			c.URL, c.Secret = "", ""
			found.Calling = append(found.Calling, doctor.Trigger{Name: m.Name + "/" + sub.Name, Config: c})
		}
		if fansOut {
			found.FanOuts++
		}
	}
	return found, nil
}

// functionParts matches the region, account and name of a function that is given by its name, ARN or partial ARN.
var functionParts = regexp.MustCompile(`^(?:(?:arn:[a-z-]+:lambda:([a-z0-9-]+):)?(\d{12}):function:)?([\w-]+)`)

// describeTargets looks up the functions that are in this account and region, once for each alias or version.
func (s *surveyor) describeTargets(ctx context.Context, triggers []doctor.Trigger) {
	account := s.facts.Caller.Value.Account
	var local []string
	for i := range triggers {
		m := functionParts.FindStringSubmatch(triggers[i].Function)
		if len(m) > 0 && cmp.Or(m[1], s.cfg.Region) == s.cfg.Region && cmp.Or(m[2], account) == account {
			local = append(local, triggers[i].Function)
		}
	}
	local = slices.Compact(slices.Sorted(slices.Values(local)))
	targets := make([]doctor.TargetFunction, len(local))
	parallel.ForAtMost(concurrentFunctions, len(local), func(i int) {
		unqualified := functionParts.FindStringSubmatch(local[i])[3]
		out, err := s.lambda.GetFunctionConcurrency(ctx, &lambda.GetFunctionConcurrencyInput{FunctionName: &unqualified})
		targets[i].Reserved = factOf(out, err, func(out *lambda.GetFunctionConcurrencyOutput) *int {
			if out.ReservedConcurrentExecutions == nil {
				return nil
			}
			return new(int(*out.ReservedConcurrentExecutions))
		})
		function := s.function(ctx, local[i])
		targets[i].Timeout = doctor.Fact[time.Duration]{Value: function.Value.Timeout, Failure: function.Failure}
	})
	for i := range triggers {
		if n, ok := slices.BinarySearch(local, triggers[i].Function); ok {
			triggers[i].Local = &targets[n]
		}
	}
}
