package deployed

import (
	"context"

	"github.com/aws/aws-sdk-go-v2/service/lambda"
)

// Compactor is what the environment of a deployment's compactor says. For the Go construct, nothing else names the store.
type Compactor struct {
	Table, Bucket string
	// KMSKey is the key that writes to the bucket name, or empty.
	KMSKey string
	// CreatedStore reports that the stack has created the table and the bucket, so that the table is no copy.
	CreatedStore bool
	// HonorsGate is false for versions before the deletion gate.
	HonorsGate bool
}

// ReadCompactor reads the configuration of a deployment's compactor.
func (a *Account) ReadCompactor(ctx context.Context, d *Deployment) (Compactor, error) {
	input := &lambda.GetFunctionConfigurationInput{FunctionName: new(d.ID(FunctionType, "Compactor"))}
	if *input.FunctionName == "" {
		return Compactor{}, &MatchError{Problem: "it has no compactor", Fix: "deploy it again: " + d.Manager.Redeploy()}
	}
	function, err := lambda.NewFromConfig(a.config).GetFunctionConfiguration(ctx, input)
	if err != nil || function.Environment == nil {
		return Compactor{}, err
	}
	env := function.Environment.Variables
	return Compactor{
		Table: env["SPILLWAY_TABLE"], Bucket: env["SPILLWAY_BUCKET"], KMSKey: env["SPILLWAY_KMS_KEY"],
		CreatedStore: env["SPILLWAY_CREATED_STORES"] != "", HonorsGate: env["SPILLWAY_HONORS_DELETION_GATE"] != "",
	}, nil
}
