package selftest

import (
	"encoding/json"
	"net/url"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

// Address locates an endpoint. SQS is the URL of its SQS and SNS APIs, or empty if it does not serve them.
type Address struct{ Name, URL, SQS string }

// Addresses returns the endpoints among a stack's outputs.
func Addresses(outputs map[string]string) []Address {
	var list []Address
	if u := outputs["ApiUrl"]; u != "" {
		gateway := Address{"gateway", u, u}
		var settings map[string]string
		if json.Unmarshal([]byte(outputs[deployed.Output]), &settings) == nil && settings["sqsKeys"] == "" {
			gateway.SQS = ""
		}
		list = append(list, gateway)
	}
	if u := outputs["FunctionUrl"]; u != "" {
		list = append(list, Address{"function URL", u, outputs["SqsFunctionUrl"]})
	}
	return list
}

// IsFunctionURL reports whether a stack's output is a function URL, on AWS or on an emulator.
func IsFunctionURL(address string) bool { return strings.Contains(address, ".lambda-url.") }

// Reachable returns the URL at which a stack's output can be called. If awsEndpoint names an emulator, that is a path
// under the emulator's own address.
func Reachable(address string, awsEndpoint *string) string {
	u, err := url.Parse(address)
	if awsEndpoint == nil || err != nil || u.Host == "" {
		return strings.TrimSuffix(address, "/")
	}
	base := strings.TrimSuffix(*awsEndpoint, "/")
	id, _, _ := strings.Cut(u.Hostname(), ".")
	if IsFunctionURL(address) {
		return base + "/_aws/lambda-url/" + id
	}
	return base + "/_aws/execute-api/" + id + "/$default"
}

// AddStack adds the doctor's findings, and hides the names of the stack's resources.
func (r *Report) AddStack(f *doctor.Facts) {
	r.Region = f.Region
	r.Hide(f.Caller.Value.Account, f.TableName, f.BucketName)
	statuses := map[doctor.Status]Status{doctor.OK: Pass, doctor.Warn: Warn, doctor.Fail: Fail, doctor.Unknown: NotChecked}
	for _, finding := range doctor.Examine(f) {
		status := statuses[finding.Status]
		switch finding.Check {
		case "api.produce", "api.consume", "api.leader":
			continue // the self-test calls these functions itself
		case "topics.retention":
			continue // it names one of the user's topics
		case "rights.caller", "url.caller":
			if status == Fail {
				status = NotChecked // the caller's missing right is not a fault of the deployment
			}
		}
		r.Results = append(r.Results, Result{"stack", finding.Check, status, strings.TrimPrefix(finding.Message, "not checked: "), finding.Fix})
	}
	if f.Stack.Failure == nil && len(Addresses(f.Outputs)) == 0 {
		r.Results = append(r.Results, Result{
			"stack", "endpoints", NotChecked, "the stack has no output ApiUrl or FunctionUrl", "pass its URLs with --endpoint",
		})
	}
}
