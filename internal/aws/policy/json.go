package policy

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

// policyVersion is the version of IAM's policy language.
const policyVersion = "2012-10-17"

type document struct {
	Version   string
	Statement []statement
}

type statement struct {
	Effect, Action string
	Resource       []string
}

func documentOf(resources []string) *document {
	if len(resources) == 0 {
		return nil
	}
	return &document{Version: policyVersion, Statement: []statement{{Effect: "Allow", Action: grant.Action, Resource: resources}}}
}

func jsonFormat() format {
	return format{
		role: regexp.MustCompile(`^[\w+=,.@-]{1,64}$`), roleHelp: "the name of an IAM role in the stack's account, without its path",
		references: func(r Request) (grant.API, string, string) {
			// A parameter's name allows fewer characters than a role's.
			unique := strings.NewReplacer(".", "..", "+", ".2B", "=", ".3D", ",", ".2C", "@", ".40").Replace(r.Role)
			return *r.API, fmt.Sprintf("arn:%s:iam::%s:role/%s", r.API.Partition, r.API.Account, r.Role), unique
		},
		print: printJSON,
	}
}

func printJSON(_ Request, p resources) string {
	out := struct {
		Parameters      []parameter `json:"parameters"`
		ManagedPolicies []*document `json:"managed_policies"`
		InlinePolicy    *document   `json:"inline_policy"`
	}{append([]parameter{}, p.parameters...), []*document{}, documentOf(p.inline)}
	for _, resources := range p.managed {
		out.ManagedPolicies = append(out.ManagedPolicies, documentOf(resources))
	}
	data, _ := json.MarshalIndent(out, "", "  ") // strings always encode
	return string(data) + "\n"
}
