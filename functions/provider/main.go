// Command provider is the Lambda function behind the CloudFormation resource Custom::SpillwayDeclarations. It creates,
// changes and removes topics and their parts. Whoever may invoke it is an administrator of the deployment.
//
// It also sets the CORS rules of the bucket, for Custom::SpillwayBucketCors.
//
// The key guard runs the same program, without settings or access to the stores, for Custom::SpillwayKmsKeys.
package main

import (
	"context"
	"os"
	_ "time/tzdata" // for schedules, where the system has no time zones

	"github.com/aws/aws-lambda-go/lambda"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/functions/internal/provider"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/config/stacks"
)

func main() {
	config, err := host.FromEnvironment("provider", os.Getenv)
	var p *stacks.Provider
	if err == nil {
		p, err = provider.New(config, func(c host.Config) (*host.Host, error) { return host.Open(c, os.Stdout) })
	}
	responder := stacks.Responder{Client: config.AWS.HTTPClient, Logger: config.Logger(os.Stdout)}
	lambda.Start(func(ctx context.Context, e stacks.Event) error {
		return responder.Serve(ctx, e, func(ctx context.Context) (stacks.Result, error) {
			if e.ResourceType == stacks.KMSKeysType {
				return stacks.CheckKMSKeys(e)
			}
			if err != nil { // unlike the other functions, this one must start, or the stack would wait for an hour
				return stacks.Result{}, err
			}
			if e.ResourceType == stacks.BucketCORSType {
				return stacks.ApplyBucketCORS(ctx, cloud.S3Client(config.AWS), e)
			}
			return p.Handle(ctx, e)
		})
	})
}
