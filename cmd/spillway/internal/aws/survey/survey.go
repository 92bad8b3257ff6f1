// Package survey collects the facts about an AWS deployment that package doctor evaluates.
//
// It only reads, and never waits for a change. Each fact is looked up separately, so that one failure does not hide
// other facts; independent lookups run concurrently. The text of a doctor.Failure is one line without request IDs.
package survey

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsmiddleware "github.com/aws/aws-sdk-go-v2/aws/middleware"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatch"
	"github.com/aws/aws-sdk-go-v2/service/cloudwatchlogs"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/iam"
	"github.com/aws/aws-sdk-go-v2/service/lambda"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/scheduler"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/pkg/client"
)

// Place identifies the deployment to survey.
type Place struct {
	// Stack is the value of --stack, or empty. Its outputs are the defaults for Table, Bucket and URL.
	Stack string
	// FindByURL makes Stack a default only: the stack that has URL among its outputs takes its place.
	FindByURL bool
	// Table, Bucket and URL override the stack's outputs.
	Table, Bucket, URL string
	// Emulated means that AWS is emulated, so the stack's URL is not usable.
	Emulated bool
	// PathStyle puts the bucket into the path of S3's URLs.
	PathStyle bool
}

// Options are the arguments of Survey besides the place.
type Options struct {
	// Program is this program's version.
	Program string
	// Dial returns a client for the API at a URL.
	Dial func(ctx context.Context, url string) (*client.Client, error)
	// Document is this program's OpenAPI document.
	Document []byte
	// Clock returns the current time.
	Clock func() time.Time
}

// surveyor performs the lookups. Its fields are set before the concurrent lookups start.
type surveyor struct {
	o          Options
	place      Place
	cfg        aws.Config
	facts      *doctor.Facts
	deployment *deployed.Deployment // nil if it was not found

	account        *deployed.Account
	cloudformation *cloudformation.Client
	cloudwatch     *cloudwatch.Client
	dynamodb       *dynamodb.Client
	iam            *iam.Client
	lambda         *lambda.Client
	logs           *cloudwatchlogs.Client
	s3             *s3.Client
	scheduler      *scheduler.Client
}

// Survey collects the facts. It never fails: a failed lookup is recorded in the fact's Failure.
func Survey(ctx context.Context, cfg aws.Config, p Place, o Options) *doctor.Facts {
	s := &surveyor{
		o: o, place: p, cfg: cfg,
		facts: &doctor.Facts{
			Now: o.Clock(), Program: o.Program, Region: cfg.Region, TableName: p.Table, BucketName: p.Bucket, API: doctor.API{URL: p.URL},
		},
		account:        deployed.In(cfg),
		cloudformation: cloudformation.NewFromConfig(cfg),
		cloudwatch:     cloudwatch.NewFromConfig(cfg),
		dynamodb:       dynamodb.NewFromConfig(cfg),
		iam:            iam.NewFromConfig(cfg),
		lambda:         lambda.NewFromConfig(cfg),
		logs:           cloudwatchlogs.NewFromConfig(cfg),
		s3:             s3.NewFromConfig(cfg, func(so *s3.Options) { so.UsePathStyle = p.PathStyle }),
		scheduler:      scheduler.NewFromConfig(cfg),
	}
	s.whoAmI(ctx)
	if s.facts.Caller.Failure != nil {
		// Every other call would fail for the same reason, only slowly.
		s.skipRemaining()
		return s.facts
	}
	s.stack(ctx)
	var lookups sync.WaitGroup
	for _, part := range []func(context.Context){
		s.api, s.functionURLs, s.table, s.bucket, s.bucketOwnership, s.format, s.gate, s.functions, s.schedules, s.alarms, s.sources, s.triggers,
	} {
		lookups.Go(func() { part(ctx) })
	}
	lookups.Wait() // the lookups record their errors in the facts
	s.rights(ctx)  // needs the functions, and the keys of the table and the bucket
	return s.facts
}

// skipRemaining marks the facts other than the caller as not looked up.
func (s *surveyor) skipRemaining() {
	t := notLookedUp("see caller")
	f := s.facts
	f.Skew.Failure, f.Stack.Failure, f.API.Same.Failure, f.Table.Failure, f.Bucket.Failure = t, t, t, t, t
	f.API.Setup.Failure, f.API.Topics.Failure, f.Triggers.Failure = t, t, t
	f.LeaderRan.Failure, f.Alarms.Failure, f.Invoke.Failure, f.Concurrency.Failure, f.Reserved.Failure = t, t, t, t, t
	f.API.Probes = each(doctor.Probed(), doctor.Fact[string]{Failure: t})
	f.Functions = each(doctor.All(), doctor.Fact[doctor.Lambda]{Failure: t})
	f.Schedules = each(doctor.Scheduled(), doctor.Fact[doctor.Schedule]{Failure: t})
	f.Refused = each(doctor.All(), doctor.Fact[[]doctor.Permission]{Failure: t})
}

func each[T any](list []doctor.Function, v T) map[doctor.Function]T {
	out := map[doctor.Function]T{}
	for _, fn := range list {
		out[fn] = v
	}
	return out
}

func (s *surveyor) whoAmI(ctx context.Context) {
	out, err := sts.NewFromConfig(s.cfg).GetCallerIdentity(ctx, nil)
	if err != nil {
		t := lookupErrorOf(err)
		s.facts.Caller.Failure = t
		var e smithy.APIError
		if !errors.As(err, &e) && strings.Contains(err.Error(), "get identity") {
			t.Kind = doctor.NotLookedUp
			t.Text = "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or run: aws configure (or: aws sso login)"
		}
		return
	}
	s.facts.Caller.Value = doctor.Caller{Account: aws.ToString(out.Account), ARN: aws.ToString(out.Arn)}
	if at, ok := awsmiddleware.GetServerTime(out.ResultMetadata); ok {
		got, _ := awsmiddleware.GetResponseAt(out.ResultMetadata)
		s.facts.Skew.Value = at.Sub(got)
	} else {
		s.facts.Skew.Failure = &doctor.LookupError{Text: "the response has no Date header"}
	}
}

var errAbsent = errors.New("there is none")

func notLookedUp(text string) *doctor.LookupError {
	return &doctor.LookupError{Kind: doctor.NotLookedUp, Text: text}
}

// absentCodes matches the error codes for a missing resource. CloudFormation reports only ValidationError.
var absentCodes = regexp.MustCompile(`NotFound|NoSuch|^ValidationError$|^404$`)

// deniedCodes matches the error codes for a missing permission.
var deniedCodes = regexp.MustCompile(`AccessDenied|Unauthorized|NotAuthorized|Forbidden|^403$`)

// lookupErrorOf classifies an error.
func lookupErrorOf(err error) *doctor.LookupError {
	t := &doctor.LookupError{Text: strings.Join(strings.Fields(err.Error()), " ")}
	var e smithy.APIError
	var status *awshttp.ResponseError
	code := ""
	switch {
	case errors.Is(err, errAbsent):
		t.Kind = doctor.Absent
		return t
	case errors.As(err, &e):
		code, t.Text = e.ErrorCode(), e.ErrorCode()+": "+strings.Join(strings.Fields(e.ErrorMessage()), " ")
	}
	switch {
	case absentCodes.MatchString(code):
		t.Kind = doctor.Absent
	case deniedCodes.MatchString(code):
		t.Kind = doctor.Denied
	case errors.As(err, &status) && status.HTTPStatusCode() == 404: // HEAD has no body
		t.Kind = doctor.Absent
	case errors.As(err, &status) && status.HTTPStatusCode() == 403:
		t.Kind = doctor.Denied
	}
	return t
}

// factOf converts the result of an AWS call into a fact, using read to extract the value.
func factOf[Out, T any](out Out, err error, read func(Out) T) doctor.Fact[T] {
	if err != nil {
		return doctor.Fact[T]{Failure: lookupErrorOf(err)}
	}
	return doctor.Fact[T]{Value: read(out)}
}
