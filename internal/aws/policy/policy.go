// Package policy prints the IAM policies and the records of a role's grants (package grant), for tools other than the Go
// construct. Every format prints the same plan, and all but JSON declare the order of deployment that the plan requires.
//
// The package makes no calls to AWS. Values are embedded in the output as they are, so Request.Validate must reject any
// character that a format would have to escape.
package policy

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/httpapi"
)

// The formats.
const (
	JSON           = "json"
	Terraform      = "terraform"
	CloudFormation = "cloudformation"
	// SAM is the same as CloudFormation.
	SAM        = "sam"
	TypeScript = "typescript"
)

// The grants on job queues, which a Request takes like rights.
const (
	Submit httpapi.Right = "submit"
	Work   httpapi.Right = "work"
)

// Request describes the grants of one role.
type Request struct {
	Rights []httpapi.Right
	Names  []string
	Format string
	// Role is the role's name for JSON, its resource name for Terraform, and its logical ID for CloudFormation. TypeScript
	// takes the role as an argument instead.
	Role string
	// API identifies the deployment. If it is nil, the result refers to the export of Stack, which JSON cannot do.
	API   *grant.API
	Stack string
}

// format is the syntax of one tool.
type format struct {
	// role matches the valid values of Request.Role, which roleHelp describes. It is nil if the format needs none.
	role     *regexp.Regexp
	roleHelp string
	// references returns the references to the API, to the role's ARN, and to a name that is unique to the role.
	references func(r Request) (api grant.API, roleARN, unique string)
	print      func(r Request, p resources) string
}

// resources is a plan with complete ARNs and names.
type resources struct {
	inline     []string
	managed    [][]string
	parameters []parameter
}

// parameter is a record in Parameter Store, with the fields of PutParameter.
type parameter struct{ Name, Type, Value string }

func (r Request) format() (format, error) {
	switch r.Format {
	case JSON:
		return jsonFormat(), nil
	case Terraform:
		return terraformFormat(), nil
	case CloudFormation, SAM:
		return cloudFormationFormat(), nil
	case TypeScript:
		return typeScriptFormat(), nil
	}
	return format{}, fmt.Errorf("--format: must be json, terraform, cloudformation, sam or typescript, not %q", r.Format)
}

// Validate checks everything but the API and IAM's limits. Its errors name the flags of `spillway policy`.
func (r Request) Validate() error {
	f, err := r.format()
	if err != nil {
		return err
	}
	for _, right := range r.Rights {
		if _, err := r.grantOf(right); err != nil {
			return err
		}
	}
	for _, name := range r.Names {
		if err := grant.ValidateName(name); err != nil {
			return err
		}
	}
	switch {
	case f.role == nil && r.Role != "":
		return errors.New("--role: the TypeScript function takes the role as an argument")
	case f.role != nil && r.Role == "":
		return fmt.Errorf("--role is required: give %s (--format json), %s (terraform), or %s (cloudformation, sam)",
			jsonFormat().roleHelp, terraformFormat().roleHelp, cloudFormationFormat().roleHelp)
	case f.role != nil && !f.role.MatchString(r.Role):
		return fmt.Errorf("--role: must be %s", f.roleHelp)
	case r.Format != JSON && !regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]*$`).MatchString(r.Stack):
		return fmt.Errorf("--stack: %q is not the name of a stack", r.Stack)
	}
	return nil
}

func (r Request) grantOf(right httpapi.Right) (grant.Grant, error) {
	g, forJobQueues := map[httpapi.Right]grant.Grant{Submit: grant.Submit(), Work: grant.Work()}[right]
	if !forJobQueues {
		g, err := grant.ForRight(right)
		if err != nil {
			return g, fmt.Errorf("%w, or %s or %s for a job queue", err, Submit, Work)
		}
		return g, nil
	}
	if slices.ContainsFunc(r.Names, grant.HasWildcard) {
		return g, fmt.Errorf("%s needs the exact names of job queues; for a prefix, grant produce and read to submit, or consume to work", right)
	}
	return g, nil
}

// ParseAPI parses the ARN of an API: arn:PARTITION:execute-api:REGION:ACCOUNT:ID.
func ParseAPI(arn string) (*grant.API, error) {
	m := regexp.MustCompile(`^arn:([a-z-]+):execute-api:([a-z0-9-]+):([0-9]{12}):([a-z0-9]+)$`).FindStringSubmatch(arn)
	if m == nil {
		return nil, fmt.Errorf("%q is not the ARN of an API, such as arn:aws:execute-api:eu-west-1:111122223333:a1b2c3d4e5", arn)
	}
	return &grant.API{Partition: m[1], Region: m[2], Account: m[3], ID: m[4]}, nil
}

// Text returns the policies, and the records if IAM alone would allow more than the grants.
func (r Request) Text() (string, error) {
	if err := r.Validate(); err != nil {
		return "", err
	}
	if r.Format == JSON && r.API == nil {
		return "", errors.New("JSON needs the ARN of the API")
	}
	f, _ := r.format() // validated above
	api, roleARN, unique := f.references(r)
	api = *cmp.Or(r.API, &api)

	plan, needsRecords := &grant.Plan{Principal: roleARN, InlineSize: grant.RoleInlineSize}, false
	for _, right := range r.Rights {
		g, _ := r.grantOf(right) // validated above
		plan.Add(g, r.Names...)
		needsRecords = needsRecords || g.NeedsRecord(r.Names...)
	}
	if err := plan.CheckLimits(0); err != nil {
		return "", err
	}
	out := resources{inline: mapped(plan.Inline, api.InlineARN)}
	for _, patterns := range plan.Managed {
		out.managed = append(out.managed, mapped(patterns, api.ManagedARN))
	}
	if needsRecords || len(plan.Managed) > 0 {
		for i, record := range plan.Records {
			name := fmt.Sprintf("%s/%s-%s-%d", api.RecordsPath(), unique, r.label("-"), i+1)
			out.parameters = append(out.parameters, parameter{Name: name, Type: "String", Value: record.JSON()})
		}
	}
	return f.print(r, out), nil
}

func mapped(values []string, convert func(string) string) (list []string) {
	for _, value := range values {
		list = append(list, convert(value))
	}
	return list
}

// label names the rights. It leaves out the topics, so that changing them updates resources instead of replacing them.
func (r Request) label(separator string) string {
	var words []string
	for _, right := range r.Rights {
		word := string(right)
		if separator == "" {
			word = strings.ToUpper(word[:1]) + word[1:]
		}
		words = append(words, word)
	}
	slices.Sort(words)
	return strings.Join(words, separator)
}

// summary is the comment that starts the output.
func (r Request) summary() string {
	return "Rights in Spillway: " + r.label(", ") + `. Printed by "spillway policy".`
}

// text builds indented output.
type text struct{ strings.Builder }

func (t *text) line(format string, args ...any) { _, _ = fmt.Fprintf(t, format+"\n", args...) }

func (t *text) lines(format string, values []string) {
	for _, value := range values {
		t.line(format, value)
	}
}
