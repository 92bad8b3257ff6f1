package policy_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/internal/aws/policy"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// TestFormatsAgree compares each format with JSON, which a test of infra/spillway compares with the construct.
func TestFormatsAgree(t *testing.T) {
	var many []string
	for i := range 50 {
		many = append(many, fmt.Sprint("shop.orders", i))
	}
	api := &grant.API{Partition: "aws", Region: "eu-west-1", Account: "111122223333", ID: "abcdefghij"}
	resolve := strings.NewReplacer(
		"${AWS::Partition}", api.Partition, "${AWS::Region}", api.Region, "${AWS::AccountId}", api.Account, "${Api}", api.ID,
		"${stack.partition}", api.Partition, "${stack.region}", api.Region, "${stack.account}", api.Account, "${api}", api.ID,
		"${data.aws_arn.N.partition}", api.Partition, "${data.aws_arn.N.region}", api.Region, "${data.aws_arn.N.account}", api.Account,
		"${data.aws_cloudformation_export.N.value}", api.ID, `\"`, `"`)
	// content returns the resources of the policies, and the patterns and names of the records.
	content := func(r policy.Request) []string {
		text, err := r.Text()
		if err != nil {
			t.Fatal(err)
		}
		text = resolve.Replace(regexp.MustCompile(`Worker_spillway_[a-z]+`).ReplaceAllString(text, "N"))
		found := regexp.MustCompile(`arn:aws:execute-api:[^"'`+"`]+"+`|"[A-Z*]+ [/~][^"]*"|"shop[^"]*"|/spillway/\w+/grants/`).FindAllString(text, -1)
		slices.Sort(found)
		return found
	}
	for _, right := range append(grant.Rights(), policy.Submit, policy.Work) {
		lists := [][]string{{"shop.eu"}, {"shop.*"}, many}
		if right == policy.Submit || right == policy.Work {
			lists = [][]string{{"shop.eu"}, many[:20]}
		}
		for _, names := range lists {
			r := policy.Request{Rights: []httpapi.Right{right}, Names: names, Stack: "Queue", Format: policy.JSON, Role: "Worker", API: api}
			want := content(r)
			for format, role := range map[string]string{policy.Terraform: "Worker", policy.SAM: "Worker", policy.TypeScript: ""} {
				for _, r.API = range []*grant.API{api, nil} {
					r.Format, r.Role = format, role
					if got := content(r); len(got) < len(names) || !slices.Equal(got, want) {
						t.Fatalf("%s on %s as %s:\n%q, want\n%q", right, names[0], format, got, want)
					}
				}
			}
		}
	}
}
