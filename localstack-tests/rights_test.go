//go:build localstack

package localstack

import (
	"bytes"
	"encoding/json"
	"flag"
	"maps"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/iam"
	iamtypes "github.com/aws/aws-sdk-go-v2/service/iam/types"

	"github.com/spillway-mq/spillway/tests/support/notrun"
)

// envRoleCalls names the file in which tools/ministack records calls.
const envRoleCalls = "MINISTACK_ROLE_CALLS"

// access is an action of a role on a resource. The resource is an ARN in a recorded call, and an ARN pattern in a grant.
type access struct{ Role, Action, Resource string }

// grantedRights maps each grant to a name that is the same in every stack, such as "Consume s3:GetObject bucket/batches/*".
type grantedRights map[access]string

// checkRightsAreUsed compares the grants with the calls that tools/ministack has recorded. Without a complete recording it
// reports the reason and registers no subtest, because CI treats a skipped test as a failure.
func checkRightsAreUsed(t *testing.T, granted grantedRights, exempt map[string]string) {
	const check = "the search for unused rights"
	file := os.Getenv(envRoleCalls)
	switch {
	case file == "":
		notrun.Report(t.Output(), check, "only `tools/ministack with` records the roles' calls")
	case strings.Contains(flag.Lookup("test.run").Value.String()+flag.Lookup("test.skip").Value.String(), "/"):
		notrun.Report(t.Output(), check, "-run or -skip filters the subtests, so calls may be missing")
	case t.Failed():
		notrun.Report(t.Output(), check, "an earlier failure may have prevented calls")
	default:
		t.Run("every right is used", func(t *testing.T) {
			for _, problem := range granted.compare(readCalls(t, file), exempt) {
				t.Error(problem)
			}
		})
	}
}

// compare reports the rights that no stack used and that are not exempt, and the exemptions of rights that are not granted.
// An exempt right may be used, because some calls depend on timing.
func (g grantedRights) compare(calls []access, exempt map[string]string) (problems []string) {
	used := map[string]bool{}
	for grant, name := range g {
		pattern := regexp.MustCompile("^" + strings.NewReplacer(`\*`, ".*", `\?`, ".").Replace(regexp.QuoteMeta(grant.Resource)) + "$")
		// Actions must be equal, so that a wildcard such as s3:* never counts as used.
		used[name] = used[name] || slices.ContainsFunc(calls, func(call access) bool {
			return call.Role == grant.Role && call.Action == grant.Action && pattern.MatchString(call.Resource)
		})
	}
	for _, name := range slices.Sorted(maps.Keys(used)) {
		if !used[name] && exempt[name] == "" {
			problems = append(problems, name+": granted but never used; remove it, test it, or give a reason in rights_unused_test.go")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(exempt)) {
		if _, granted := used[name]; !granted {
			problems = append(problems, name+": no longer granted; remove it from rights_unused_test.go")
		}
	}
	return problems
}

// isUnused reports whether calls are being recorded, and none has used the named right so far.
func (g grantedRights) isUnused(t *testing.T, name string) bool {
	t.Helper()
	file := os.Getenv(envRoleCalls)
	return file != "" && slices.ContainsFunc(g.compare(readCalls(t, file), nil), func(problem string) bool {
		return strings.HasPrefix(problem, name+": ")
	})
}

func readCalls(t *testing.T, file string) (calls []access) {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatalf("tools/ministack has recorded no calls: %v", err)
	}
	// Scheduled functions are still running, so the last line may be incomplete.
	for line := range bytes.Lines(data[:bytes.LastIndexByte(data, '\n')+1]) {
		var call access
		done[any](t)(nil, json.Unmarshal(line, &call))
		calls = append(calls, call)
	}
	return calls
}

// add reads the policies of a deployment's function roles. Call it before a test modifies them.
func (g grantedRights) add(t *testing.T, d *deployment) {
	t.Helper()
	if os.Getenv(envRoleCalls) == "" {
		return // there will be no calls to compare them with
	}
	before := len(g)
	pages := iam.NewGetAccountAuthorizationDetailsPaginator(newResourceEditor(t, d).iam,
		&iam.GetAccountAuthorizationDetailsInput{Filter: []iamtypes.EntityType{iamtypes.EntityTypeRole}})
	for pages.HasMorePages() {
		page, err := pages.NextPage(t.Context())
		done[any](t)(nil, err)
		for _, role := range page.RoleDetailList {
			if !strings.HasPrefix(*role.RoleName, d.stack+"-") || !strings.Contains(*role.AssumeRolePolicyDocument, "lambda.amazonaws.com") {
				continue
			}
			if len(role.AttachedManagedPolicies) > 0 {
				t.Errorf("%s has a managed policy, but this test reads only inline policies", *role.RoleName)
			}
			for _, policy := range role.RolePolicyList {
				for _, grant := range parseGrants(t, *role.RoleName, *policy.PolicyDocument) {
					g[grant] = strings.TrimSuffix(d.stableName(grant.Role), "Role") + " " + grant.Action + " " + d.stableName(grant.Resource)
				}
			}
		}
	}
	if len(g) == before {
		t.Errorf("found no rights of the functions of %s", d.stack)
	}
}

// stableName removes the parts of a name or ARN that differ between stacks.
func (d *deployment) stableName(name string) string {
	name = regexp.MustCompile(`^arn:aws:\w+:(`+region+`)?:(`+account+`)?:`).ReplaceAllString(name, "")
	name = strings.NewReplacer("table/"+d.TableName, "table", d.BucketName, "bucket").Replace(name)
	name = regexp.MustCompile(`^parameter/spillway/\w+/`).ReplaceAllString(name, "") // the ID of the API
	// A generated name consists of the stack, the construct's ID, a hash and usually a random suffix.
	name = regexp.MustCompile(`(?:/aws/cloudformation/)?`+d.stack+`[-/]Spillway(\w+)[0-9A-F]{8}(?:-\w+)?`).ReplaceAllString(name, "$1")
	return strings.ReplaceAll(name, d.stack, "STACK")
}

// parseGrants returns each pair of action and resource that a URL-encoded policy allows.
func parseGrants(t *testing.T, role, document string) (grants []access) {
	t.Helper()
	text, err := url.PathUnescape(document)
	done[any](t)(nil, err)
	var policy struct {
		Statement []struct {
			Effect           string
			Action, Resource stringOrList
		}
	}
	done[any](t)(nil, json.Unmarshal([]byte(text), &policy))
	for _, statement := range policy.Statement {
		if statement.Effect != "Allow" {
			continue
		}
		if len(statement.Action) == 0 || len(statement.Resource) == 0 {
			t.Errorf("%s has a statement that does not list its actions and resources: %s", role, text)
		}
		for _, action := range statement.Action {
			for _, resource := range statement.Resource {
				grants = append(grants, access{role, action, resource})
			}
		}
	}
	return grants
}

type stringOrList []string

func (l *stringOrList) UnmarshalJSON(data []byte) error {
	if data[0] == '"' {
		data = slices.Concat([]byte("["), data, []byte("]"))
	}
	return json.Unmarshal(data, (*[]string)(l))
}

func TestRightsComparison(t *testing.T) {
	granted := grantedRights{
		{"one", "s3:GetObject", "b/batches/*"}:   "used in one stack",
		{"two", "s3:GetObject", "c/batches/*"}:   "used in one stack",
		{"one", "s3:ListBucket", "b"}:            "exempt",
		{"one", "s3:PutObject", "b/batches/*"}:   "other action",
		{"one", "s3:GetObject", "b/uploads/*"}:   "other prefix",
		{"other", "s3:GetObject", "b/batches/*"}: "other role",
		{"one", "s3:GetObject", "b"}:             "partial match",
		{"one", "s3:*", "b/batches/*"}:           "wildcard",
	}
	calls := []access{{"one", "s3:GetObject", "b/batches/x/y"}}
	var got []string
	for _, problem := range granted.compare(calls, map[string]string{"exempt": "a reason", "removed": "a reason"}) {
		name, _, _ := strings.Cut(problem, ":")
		got = append(got, name)
	}
	if want := []string{"other action", "other prefix", "other role", "partial match", "wildcard", "removed"}; !slices.Equal(got, want) {
		t.Errorf("got problems with %q, want %q", got, want)
	}
}
