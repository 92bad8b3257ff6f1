package spillway

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsapigatewayv2"
	"github.com/aws/aws-cdk-go/awscdk/v2/awscloudwatch"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsdynamodb"
	"github.com/aws/aws-cdk-go/awscdk/v2/awslambda"
	"github.com/aws/aws-cdk-go/awscdk/v2/awss3"
	"github.com/aws/aws-cdk-go/awscdk/v2/awsscheduler"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
)

// Spillway is one deployment.
type Spillway struct {
	Deployment
	// Construct is the scope that everything below belongs to.
	Construct constructs.Construct

	Bucket awss3.IBucket
	Table  awsdynamodb.ITable
	// Functions holds the Lambda functions that every deployment has.
	Functions map[Function]awslambda.Function
	// FanOut runs the code of Consume, with the same role and more memory, for topics whose forwards and SNS subscribers need it.
	FanOut awslambda.Function
	API    awsapigatewayv2.HttpApi
	Stage  awsapigatewayv2.HttpStage
	// Alarms are all alarms, by id.
	Alarms map[string]awscloudwatch.Alarm
	// Dashboard is nil if the deployment has none.
	Dashboard awscloudwatch.Dashboard

	props *Props
	stack awscdk.Stack
	// keyGuard precedes everything that uses a KMS key.
	keyGuard awscdk.CfnResource
	// tick is the leader's schedule.
	tick awsscheduler.CfnSchedule
	// targets is the newest of the policies that allow invoking the triggers' functions.
	targets *targetPolicy
	// sourceFunctions is keyed by topic, and sourceARNs lists the queues that those functions read.
	sourceFunctions map[string]awslambda.Function
	sourceARNs      []string
	// routes are in the order of their creation.
	routes []awsapigatewayv2.HttpRoute
	// functionURL and sqsFunctionURL are nil if the deployment does not have them.
	functionURL, sqsFunctionURL *string
}

// New adds a deployment to a stack. It returns an error, and adds nothing, if the props are invalid or a function is not
// built.
func New(scope constructs.Construct, id string, props *Props) (*Spillway, error) {
	p, err := props.complete()
	if err != nil {
		return nil, err
	}
	if *p.FunctionURLs {
		if err := checkFunctionURLRegion(awscdk.Stack_Of(scope)); err != nil {
			return nil, err
		}
	}
	for _, f := range Functions() {
		if _, err := os.Stat(filepath.Join(p.CodeDir, string(f), "bootstrap")); err != nil {
			return nil, fmt.Errorf("spillway: function %s is not built: %w", f, err)
		}
	}
	s := &Spillway{
		Construct: constructs.NewConstruct(scope, jsii.String(id)),
		Functions: make(map[Function]awslambda.Function, len(Functions())),
		Alarms:    make(map[string]awscloudwatch.Alarm),
		props:     p,
		stack:     awscdk.Stack_Of(scope),

		sourceFunctions: make(map[string]awslambda.Function),
	}
	s.allowLogsToUseKeys()
	s.addKeyGuard()
	s.addStorage()
	s.applyPermissionsBoundary()
	for _, f := range Functions() {
		s.Functions[f] = s.addFunction(f)
	}
	s.addFanOut()
	s.allowDispatch()
	s.addBucketCORS()
	s.addAPI()
	s.Deployment = Deployment{
		scope: s.Construct, url: s.Stage.Url(), apiID: s.API.ApiId(), own: s, identity: pathOf(s.Construct),
		stacks: make(map[string]*stackState), granted: make(map[string]*granted),
		providerARN: s.Functions[Provider].FunctionArn(), dispatcherRoleARN: s.Functions[Consume].Role().RoleArn(),
	}
	if *p.FunctionURLs {
		s.addFunctionURL()
	}
	s.addSQS()
	s.addSchedules()
	s.addAlarms()
	if *p.Dashboard {
		s.addDashboard()
	}
	s.addTradeOffNotice()
	return s, nil
}

func mustEncodeJSON(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // strings always encode
	}
	return string(text)
}
