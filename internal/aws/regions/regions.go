// Package regions lists the AWS regions that have no Lambda function URLs, so that a deployment that needs them is
// rejected before it creates anything.
//
// The list ages as AWS extends its regions. It therefore never blocks a stack that already has function URLs or a region
// that it does not name, and users can skip the check.
package regions

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"

	"github.com/spillway-mq/spillway/internal/aws/preset"
)

// SkipVariable is the environment variable that turns the check off if it is true.
const SkipVariable = "SPILLWAY_SKIP_REGION_CHECK"

// WithoutFunctionURLs returns the regions in which CloudFormation has no function URLs, in alphabetical order.
// `make test SUITE=infra` compares them with the schemas of cfn-lint.
func WithoutFunctionURLs() []string {
	return []string{
		"ap-east-2", "ap-south-2", "ap-southeast-4", "ap-southeast-5", "ap-southeast-6", "ap-southeast-7", "ca-west-1",
		"eu-central-2", "il-central-1", "me-central-1", "mx-central-1", "us-gov-east-1", "us-gov-west-1",
	}
}

// CheckFunctionURLs returns an error if the region has no function URLs. The error suggests offSetting, which is the
// caller's syntax for turning them off.
func CheckFunctionURLs(region, offSetting string) error {
	skip, _ := strconv.ParseBool(os.Getenv(SkipVariable)) // an invalid value keeps the check, whose error shows a valid one
	if skip || !slices.Contains(WithoutFunctionURLs(), region) {
		return nil
	}
	return fmt.Errorf("region %s has no Lambda function URLs, which the lean preset uses by default: deploy with %s to use only "+
		"API Gateway, which bills each request. If AWS has since added them there, set the environment variable %s=true",
		region, offSetting, SkipVariable)
}

// CheckDeployment is like CheckFunctionURLs, but only for a deployment that adds function URLs. outputs are those of the
// deployed stack, if there is one.
func CheckDeployment(region string, settings, outputs map[string]string, offSetting string) error {
	if !UsesFunctionURLs(settings) || outputs["FunctionUrl"] != "" {
		return nil
	}
	return CheckFunctionURLs(region, offSetting)
}

// UsesFunctionURLs reports whether the settings turn function URLs on. A setting that is given overrides the preset.
func UsesFunctionURLs(settings map[string]string) bool {
	return cmp.Or(settings["functionUrls"], preset.Defaults(settings["preset"]).Values()["functionUrls"]) == "true"
}
