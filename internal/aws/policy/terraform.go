package policy

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/grant"
)

func terraformFormat() format {
	return format{
		role: regexp.MustCompile(`^[A-Za-z_][\w-]*$`), roleHelp: "the name of an aws_iam_role resource",
		references: func(r Request) (grant.API, string, string) {
			stack, role := "${data.aws_arn."+terraformName(r), "${aws_iam_role."+r.Role
			return grant.API{
				Partition: stack + ".partition}", Region: stack + ".region}", Account: stack + ".account}",
				ID: "${data.aws_cloudformation_export." + terraformName(r) + ".value}",
			}, role + ".arn}", role + ".unique_id}"
		},
		print: printTerraform,
	}
}

func terraformName(r Request) string { return r.Role + "_spillway_" + r.label("_") }

func printTerraform(r Request, p resources) string {
	var out text
	name := terraformName(r)
	block := func(format string, args ...any) { out.line("\n"+format+"\n}", args...) }
	out.line("# %s", r.summary())
	if r.API == nil {
		block("data \"aws_cloudformation_export\" %q {\n  name = %q", name, r.Stack+"-ApiId")
		block("data \"aws_arn\" %q {\n  arn = data.aws_cloudformation_export.%[1]s.exporting_stack_id", name)
	}
	// Each policy waits for the resources that are printed before it (see grant.Plan).
	var previous []string
	for i, parameter := range p.parameters {
		id := fmt.Sprintf("%s_%d", name, i+1)
		block("resource \"aws_ssm_parameter\" %q {\n  name  = %q\n  type  = %q\n  value = %q", id, parameter.Name, parameter.Type, parameter.Value)
		previous = append(previous, "aws_ssm_parameter."+id)
	}
	policy := func(resources []string) string {
		var t text
		t.line("  policy = jsonencode({\n    Version = %q\n    Statement = [{", policyVersion)
		t.line("      Effect = \"Allow\"\n      Action = %q\n      Resource = [", grant.Action)
		t.lines("        %q,", resources)
		t.line("      ]\n    }]\n  })")
		if len(previous) > 0 {
			t.line("  depends_on = [%s]", strings.Join(previous, ", "))
		}
		return strings.TrimSuffix(t.String(), "\n")
	}
	for i := len(p.managed) - 1; i >= 0; i-- {
		id := fmt.Sprintf("%s_%d", name, i+1)
		block("resource \"aws_iam_policy\" %q {\n  name_prefix = \"spillway-\"\n%s", id, policy(p.managed[i]))
		block("resource \"aws_iam_role_policy_attachment\" %q {\n  role       = aws_iam_role.%s.name\n  policy_arn = aws_iam_policy.%[1]s.arn", id, r.Role)
		previous = []string{"aws_iam_role_policy_attachment." + id}
	}
	if len(p.inline) > 0 {
		block("resource \"aws_iam_role_policy\" %q {\n  name_prefix = \"spillway-\"\n  role        = aws_iam_role.%s.name\n%s", name, r.Role, policy(p.inline))
	}
	return out.String()
}
