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

// SQSTarget returns the URL and the Host of an AWSClient for the endpoint. If awsEndpoint names an emulator, the Host header
// selects the endpoint. The emulator's path prefix cannot, because the function must receive the path that was signed.
func (a Address) SQSTarget(awsEndpoint *string) (address, host string) {
	u, err := url.Parse(a.SQS)
	if awsEndpoint == nil || err != nil || u.Host == "" {
		return strings.TrimSuffix(a.SQS, "/"), ""
	}
	host = u.Host
	if !deployed.IsFunctionURL(a.SQS) {
		id, _, _ := strings.Cut(host, ".")
		host = id + ".execute-api.localhost" // emulators route this name by default, but not that of AWS
	}
	return strings.TrimSuffix(*awsEndpoint, "/"), host
}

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

// AddStack adds the doctor's findings, and hides the names of the stack's resources.
func (r *Report) AddStack(f *doctor.Facts) {
	r.Region = f.Region
	r.Hide(f.Caller.Value.Account, f.TableName, f.BucketName)
	statuses := map[doctor.Status]Status{doctor.OK: Pass, doctor.Warn: Warn, doctor.Fail: Fail, doctor.Unknown: NotChecked}
	for _, finding := range doctor.Examine(f) {
		if doctor.IsChecklistItem(finding.Check) {
			continue // a test stack skips these items, and they name the user's topics
		}
		status := statuses[finding.Status]
		switch finding.Check {
		case "api.produce", "api.consume", "api.leader":
			continue // the self-test calls these functions itself
		case "bucket.gate":
			if f.Gate.Value.Problem != nil { // its texts name the user's topics
				finding.Message, finding.Fix = "the deletion gate is "+string(f.Gate.Value.State), "for the cause, run: spillway doctor"
			}
		case "rights.caller", "url.caller":
			if status == Fail {
				status = NotChecked // the caller's missing right is not a fault of the deployment
			}
		}
		r.Results = append(r.Results, Result{"stack", finding.Check, status, strings.TrimPrefix(finding.Message, "not checked: "), finding.Fix})
	}
	if f.Stack.Failure == nil && len(Addresses(f.Outputs)) == 0 {
		r.Results = append(r.Results, Result{
			"stack", "endpoints", NotChecked, "the API of the stack was not found", "pass its URLs with --endpoint",
		})
	}
}
