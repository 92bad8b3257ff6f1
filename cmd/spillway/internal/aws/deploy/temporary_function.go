package deploy

import (
	"context"
	"fmt"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"
)

// functionTemplate has a function that succeeds only for an SQS event with a message. Its own role has no permissions. The
// deployment may invoke it through the function's policy, as the trigger guide advises for a user's function. The
// log group is declared so that it is removed with the stack.
const functionTemplate = `{
  "Parameters": {"CallerRole": {"Type": "String"}},
  "Resources": {
    "Role": {"Type": "AWS::IAM::Role", "Properties": {%s"AssumeRolePolicyDocument": {"Version": "2012-10-17", "Statement": [{
      "Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"Service": "lambda.amazonaws.com"}
    }]}}},
    "Function": {"Type": "AWS::Lambda::Function", "Properties": {
      "Runtime": "python3.15", "Handler": "index.handler", "Timeout": 10, "Role": {"Fn::GetAtt": ["Role", "Arn"]},
      "Code": {"ZipFile": "def handler(event: dict, context: object) -> dict:\n    record = event['Records'][0]\n    assert record['eventSource'] == 'aws:sqs' and record['body']\n    return {'batchItemFailures': []}\n"}
    }},
    "Logs": {"Type": "AWS::Logs::LogGroup", "Properties": {"LogGroupName": {"Fn::Sub": "/aws/lambda/${Function}"}}},
    "Permission": {"Type": "AWS::Lambda::Permission", "Properties": {
      "FunctionName": {"Ref": "Function"}, "Action": "lambda:InvokeFunction",
      "Principal": {"Fn::Sub": "arn:${AWS::Partition}:iam::${AWS::AccountId}:role/${CallerRole}"}
    }}
  },
  "Outputs": {"Arn": {"Value": {"Fn::GetAtt": ["Function", "Arn"]}}}
}`

// Function creates a function that the deployment's triggers may call, and returns its ARN. Deploy must have succeeded.
func (t *Temporary) Function(ctx context.Context) (string, error) {
	own, err := t.deployer.resourcesOf(ctx, &stack{StackName: &t.Name, StackId: &t.Name})
	if err != nil {
		return "", err
	}
	if own.dispatcherRole == "" {
		return "", conflict(t.Name, "it has no role for the consume function")
	}
	return t.createStack(ctx, t.Name+"-function", fmt.Sprintf(functionTemplate, t.boundaryProperty()),
		types.Parameter{ParameterKey: aws.String("CallerRole"), ParameterValue: &own.dispatcherRole})
}
