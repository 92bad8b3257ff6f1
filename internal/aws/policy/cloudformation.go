package policy

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

// apiVariable stands for the imported ID of the API in Fn::Sub.
const apiVariable = "${Api}"

func cloudFormationFormat() format {
	return format{
		role:     regexp.MustCompile(`^[A-Za-z0-9]+$`),
		roleHelp: "the logical ID of a role, such as WorkerRole for the SAM function Worker",
		references: func(r Request) (grant.API, string, string) {
			return grant.API{Partition: "${AWS::Partition}", Region: "${AWS::Region}", Account: "${AWS::AccountId}", ID: apiVariable},
				"${" + r.Role + ".Arn}", "${AWS::StackName}-" + r.Role
		},
		print: printCloudFormation,
	}
}

func printCloudFormation(r Request, p resources) string {
	// No name or reference contains a single quote.
	scalar := func(value string) string {
		switch {
		case strings.Contains(value, apiVariable):
			return fmt.Sprintf("!Sub ['%s', {Api: !ImportValue '%s-ApiId'}]", value, r.Stack)
		case strings.Contains(value, "${"):
			return "!Sub '" + value + "'"
		}
		return "'" + value + "'"
	}
	var out text
	name := r.Role + "Spillway" + r.label("")
	out.line("# %s\nResources:", r.summary())
	// Each policy waits for the resources that are printed before it (see grant.Plan).
	var previous []string
	for i, parameter := range p.parameters {
		id := fmt.Sprintf("%sRecord%d", name, i+1)
		out.line("  %s:\n    Type: AWS::SSM::Parameter\n    Properties:", id)
		out.line("      Name: %s\n      Type: %s\n      Value: %s", scalar(parameter.Name), parameter.Type, scalar(parameter.Value))
		previous = append(previous, id)
	}
	policy := func(id string, inline bool, resources []string) {
		out.line("  %s:", id)
		if len(previous) > 0 {
			out.line("    DependsOn: [%s]", strings.Join(previous, ", "))
		}
		if inline {
			out.line("    Type: AWS::IAM::Policy\n    Properties:\n      PolicyName: %s", id)
		} else {
			out.line("    Type: AWS::IAM::ManagedPolicy\n    Properties:")
		}
		out.line("      Roles: [!Ref %s]\n      PolicyDocument:\n        Version: '%s'\n        Statement:", r.Role, policyVersion)
		out.line("          - Effect: Allow\n            Action: %s\n            Resource:", grant.Action)
		out.lines("              - %s", mapped(resources, scalar))
		previous = []string{id}
	}
	for i := len(p.managed) - 1; i >= 0; i-- {
		policy(fmt.Sprintf("%sPolicy%d", name, i+1), false, p.managed[i])
	}
	if len(p.inline) > 0 {
		policy(name, true, p.inline)
	}
	return out.String()
}
