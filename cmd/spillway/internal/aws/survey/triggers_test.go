package survey_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/lambda"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go/middleware"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/survey"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
)

// fakeTargets responds for STS and Lambda. Only the function "reserved" has a reserved concurrency.
func fakeTargets(ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler) (
	out middleware.InitializeOutput, _ middleware.Metadata, _ error,
) {
	switch input := in.Parameters.(type) {
	case *sts.GetCallerIdentityInput:
		out.Result = &sts.GetCallerIdentityOutput{Account: aws.String("123456789012"), Arn: aws.String("arn:aws:iam::123456789012:root")}
	case *lambda.GetFunctionConcurrencyInput:
		out.Result = &lambda.GetFunctionConcurrencyOutput{ReservedConcurrentExecutions: map[string]*int32{"reserved": aws.Int32(5)}[*input.FunctionName]}
	case *lambda.GetFunctionConfigurationInput:
		out.Result = &lambda.GetFunctionConfigurationOutput{Timeout: aws.Int32(45)}
	default:
		return next.HandleInitialize(ctx, in)
	}
	return out, middleware.Metadata{}, nil
}

func TestFactsOfTriggers(t *testing.T) {
	t.Parallel()
	account := fakestores.New(t)
	account.Deploy("table", "bucket")
	stores := account.Open("table", "bucket")
	sys := system.New(system.Deps{Meta: stores.Meta, Blob: stores.Blob})
	for name, c := range map[string]trigger.Config{
		"name":    {Function: "plain"},
		"alias":   {Function: "arn:aws:lambda:eu-west-1:123456789012:function:reserved:live"},
		"region":  {Function: "arn:aws:lambda:us-east-1:123456789012:function:plain"},
		"account": {Function: "111122223333:function:plain"},
		"webhook": {URL: "https://hook.invalid", Secret: "secret"},
		"sns1":    {SNS: record.SNSSubscription{Protocol: "https", Endpoint: "https://one.invalid"}},
		"sns2":    {SNS: record.SNSSubscription{Protocol: "https", Endpoint: "https://two.invalid"}},
	} {
		_, _, err := sys.Topics.CreateSubscription(t.Context(), "jobs", name, topics.SubscriptionDefaults(), topics.Start{})
		if err == nil {
			_, _, err = sys.Triggers.Put(t.Context(), "jobs", name, c)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	cfg := account.Config
	cfg.RetryMaxAttempts = 1
	cfg.APIOptions = append(cfg.APIOptions, func(s *middleware.Stack) error {
		return s.Initialize.Add(middleware.InitializeMiddlewareFunc("fake", fakeTargets), middleware.Before)
	})
	found := survey.Survey(t.Context(), cfg, survey.Place{Table: "table", Bucket: "bucket", PathStyle: true}, options()).Triggers

	var got []string
	for _, tr := range found.Value.Calling {
		line := tr.Name + tr.URL + tr.Secret
		if tr.Local != nil && tr.Local.Timeout.Value == 45*time.Second {
			line += fmt.Sprint(" reserved=", *cmp.Or(tr.Local.Reserved.Value, new(-1)))
		}
		got = append(got, line)
	}
	want := []string{"jobs/account", "jobs/alias reserved=5", "jobs/name reserved=-1", "jobs/region", "jobs/webhook"}
	slices.Sort(got)
	if !slices.Equal(got, want) || found.Value.FanOuts != 1 || found.Failure != nil {
		t.Errorf("got %q with %d fan-outs (%v), want %q with one", got, found.Value.FanOuts, found.Failure, want)
	}
}
