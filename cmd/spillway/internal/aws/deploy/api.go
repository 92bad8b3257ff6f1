package deploy

import (
	"context"
	"errors"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"
	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/transient"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// API returns the API of a deployment whose callers can be granted rights in IAM. address is the value of --stack.
func (d *Deployer) API(ctx context.Context, address string) (*grant.API, error) {
	name, construct := deployed.SplitAddress(address)
	s, err := d.describe(ctx, name)
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, &queue.Error{Op: "stack", Subject: name, Kind: queue.KindNotFound, Message: "does not exist in " + d.region}
	}
	stackARN, err := arn.Parse(aws.ToString(s.StackId))
	if err != nil {
		return nil, conflict(name, "its ID is not an ARN: %v", err)
	}
	api := &grant.API{Partition: stackARN.Partition, Region: stackARN.Region, Account: stackARN.AccountID}
	// The other formats refer to this export, so it decides among several deployments, and suffices for a caller who may not list resources.
	if i := slices.IndexFunc(s.Outputs, func(o types.Output) bool { return aws.ToString(o.ExportName) == address+"-ApiId" }); i >= 0 {
		api.ID = aws.ToString(s.Outputs[i].OutputValue)
	}
	found, err := d.account.Find(ctx, (*types.Stack)(s), construct)
	unmatched, _ := errors.AsType[*deployed.MatchError](err)
	if unmatched != nil {
		if i := slices.IndexFunc(unmatched.Candidates, func(c *deployed.Deployment) bool { return c.Outputs["ApiId"] == api.ID }); i >= 0 {
			found = unmatched.Candidates[i]
		}
	}
	switch {
	case found != nil && found.UsesTokens():
		return nil, conflict(name, "it authorizes callers by tokens (auth=jwt), so IAM policies have no effect")
	case api.ID != "" && (found != nil || transient.IsDenied(err)):
		return api, nil
	case unmatched != nil:
		return nil, conflict(name, "%v", unmatched)
	case err != nil:
		return nil, awsError("list the resources of "+name, err)
	}
	api.ID = found.Outputs["ApiId"]
	// The functions of a deployment without the export may ignore the records.
	if slices.ContainsFunc(found.Stack.Outputs, func(o types.Output) bool { return o.ExportName != nil && aws.ToString(o.OutputValue) == api.ID }) {
		return api, nil
	}
	if found.Manager.Tool == deployed.GoConstruct {
		return nil, conflict(name, "it does not export the ID of its API; call Export(%q) in your CDK app, and deploy that", name)
	}
	return nil, conflict(name, "it does not export %s-ApiId; deploy this version first: %s", name, found.Manager.Redeploy())
}
