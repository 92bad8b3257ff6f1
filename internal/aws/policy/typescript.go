package policy

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

func typeScriptFormat() format {
	return format{
		references: func(Request) (grant.API, string, string) {
			return grant.API{Partition: "${stack.partition}", Region: "${stack.region}", Account: "${stack.account}", ID: "${api}"},
				"${role.roleArn}", "${stack.stackName}-${role.node.addr}"
		},
		print: printTypeScript,
	}
}

func printTypeScript(r Request, p resources) string {
	var out text
	name := "Spillway" + r.label("")
	out.line("// %s\nimport * as cdk from \"aws-cdk-lib\";\n", r.summary())
	out.line("export function grant%s(role: cdk.aws_iam.IRole): void {", name)
	if r.API == nil || len(p.parameters) > 0 {
		out.line("  const stack = cdk.Stack.of(role);")
	}
	if r.API == nil {
		out.line("  const api = cdk.Fn.importValue(%q);", r.Stack+"-ApiId")
	}
	// Each policy waits for the resources that are printed before it (see grant.Plan).
	var previous []string
	for i, parameter := range p.parameters {
		out.line("  const record%d = new cdk.aws_ssm.CfnParameter(role, \"%sRecord%[1]d\", {", i+1, name)
		out.line("    name: `%s`,\n    type: %q,\n    value: `%s`,\n  });", parameter.Name, parameter.Type, parameter.Value)
		previous = append(previous, fmt.Sprint("record", i+1))
	}
	policy := func(variable, class, id string, resources []string) {
		declaration := ""
		if variable != "" {
			declaration = "const " + variable + " = "
		}
		out.line("  %snew cdk.aws_iam.%s(role, %q, {\n    roles: [role],", declaration, class, id)
		out.line("    statements: [new cdk.aws_iam.PolicyStatement({\n      actions: [%q],\n      resources: [", grant.Action)
		out.lines("        `%s`,", resources)
		out.line("      ],\n    })],")
		switch dependencies := strings.Join(previous, ", "); {
		case dependencies == "":
			out.line("  });")
		case variable == "":
			out.line("  }).node.addDependency(%s);", dependencies)
		default:
			out.line("  });\n  %s.node.addDependency(%s);", variable, dependencies)
		}
		previous = []string{variable}
	}
	for i := len(p.managed) - 1; i >= 0; i-- {
		policy(fmt.Sprint("policy", i+1), "ManagedPolicy", fmt.Sprintf("%sPolicy%d", name, i+1), p.managed[i])
	}
	if len(p.inline) > 0 {
		policy("", "Policy", name, p.inline)
	}
	out.line("}")
	return out.String()
}
