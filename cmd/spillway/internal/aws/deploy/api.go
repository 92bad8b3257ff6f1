package deploy

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// API returns the API of a stack whose callers can be granted rights in IAM.
func (d *Deployer) API(ctx context.Context, name string) (*grant.API, error) {
	s, err := d.describe(ctx, name)
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, &queue.Error{Op: "stack", Subject: name, Kind: queue.KindNotFound, Message: "does not exist in " + d.region}
	}
	if deployed.UsesTokens(s.outputs()) {
		return nil, conflict(name, "it authorizes callers by tokens (auth=jwt), so IAM policies have no effect")
	}
	stackARN, err := arn.Parse(aws.ToString(s.StackId))
	if err != nil {
		return nil, conflict(name, "its ID is not an ARN: %v", err)
	}
	for _, o := range s.Outputs {
		if aws.ToString(o.ExportName) == name+"-ApiId" {
			return &grant.API{Partition: stackARN.Partition, Region: stackARN.Region, Account: stackARN.AccountID, ID: aws.ToString(o.OutputValue)}, nil
		}
	}
	// The functions of a stack without the export may ignore the records.
	return nil, conflict(name, "it does not export %s-ApiId; deploy this version first, or call Export(%[1]q) in your CDK app", name)
}
