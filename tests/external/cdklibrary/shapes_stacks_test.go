//go:build clients

package cdklibrary_test

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/fakestores"
)

const (
	accountID = "111122223333"
	region    = fakestores.Region
)

type object = map[string]any

// template is a CloudFormation template without parameters and conditions.
type template struct {
	// Name is that of its stack. CodeBucket is the parameter of a release's template, which has been evaluated already.
	Name, CodeBucket string

	Description string
	Resources   map[string]*resource
	Outputs     map[string]struct{ Value, Export any }
}

type resource struct {
	Type, DeletionPolicy string
	Properties, Metadata object
	DependsOn            any
	// Template is that of a nested stack.
	Template *template

	// The remaining fields are set, and Properties is resolved, when the resource is created.
	id string
	// path is that of its construct, or else STACK/LOGICAL-ID.
	path string
	// after has everything that CloudFormation creates before it.
	after    map[*resource]bool
	creating bool
}

func (r *resource) environment() object {
	environment, _ := r.Properties["Environment"].(object)
	variables, _ := environment["Variables"].(object)
	return variables
}

// stack is a deployed template.
type stack struct {
	*template
	arn          string
	parent, root *stack
	outputs      []output
}

type output struct {
	OutputKey, OutputValue string
	ExportName             string `xml:",omitempty"`
}

// cloudFormation creates stacks as far as names and references go. It fails the test for a circular dependency, a reference to
// nothing, or a name that is taken.
type cloudFormation struct {
	t         *testing.T
	stacks    []*stack
	resources map[string]*resource // by physical ID
	// names has the values of exports and parameters, by their kind and name.
	names map[string]any
}

func (c *cloudFormation) deploy(t *template, parent *stack) *stack {
	s := &stack{template: t, parent: parent}
	s.arn = fmt.Sprintf("arn:aws:cloudformation:%s:%s:stack/%s/%d", region, accountID, t.Name, len(c.stacks))
	if parent != nil {
		s.root = cmp.Or(parent.root, parent)
	}
	c.stacks = append(c.stacks, s)
	for _, logicalID := range slices.Sorted(maps.Keys(t.Resources)) {
		c.create(s, logicalID, nil)
	}
	for key, o := range t.Outputs {
		out := output{OutputKey: key, OutputValue: fmt.Sprint(c.resolve(s, nil, o.Value))}
		if export, ok := c.resolve(s, nil, o.Export).(object); ok {
			out.ExportName = c.reserve("export", export["Name"], out.OutputValue)
		}
		s.outputs = append(s.outputs, out)
	}
	return s
}

func (c *cloudFormation) reserve(kind string, name, value any) string {
	key := fmt.Sprint(kind, " ", name)
	if _, taken := c.names[key]; taken {
		c.t.Fatalf("the %s exists already", key)
	}
	c.names[key] = value
	return fmt.Sprint(name)
}

// create creates a resource unless it exists, and records that user, which may be nil, comes after it.
func (c *cloudFormation) create(s *stack, logicalID string, user *resource) *resource {
	r := s.Resources[logicalID]
	switch {
	case r == nil:
		c.t.Fatalf("stack %s has no resource %s", s.Name, logicalID)
	case r.creating:
		c.t.Fatalf("%s depends on itself, through %s", r.path, user.path)
	case r.id == "":
		path, _ := r.Metadata["aws:cdk:path"].(string)
		r.path, r.after, r.creating = cmp.Or(path, s.Name+"/"+logicalID), map[*resource]bool{}, true
		dependencies, _ := r.DependsOn.([]any)
		for _, other := range dependencies {
			c.create(s, other.(string), r)
		}
		r.Properties, _ = c.resolve(s, r, r.Properties).(object)
		r.id, r.creating = fmt.Sprintf("r%04dx", len(c.resources)), false
		c.resources[r.id] = r
		switch r.Type {
		case "AWS::SSM::Parameter":
			c.reserve("parameter", r.Properties["Name"], r.Properties["Value"])
		case "AWS::CloudFormation::Stack":
			r.Template.Name = s.Name + "-" + r.id
			r.id = c.deploy(r.Template, s).arn
		}
	}
	if user != nil {
		user.after[r] = true
		maps.Copy(user.after, r.after)
	}
	return r
}

// resolve replaces the intrinsic functions in a value of user.
func (c *cloudFormation) resolve(s *stack, user *resource, value any) any {
	switch value := value.(type) {
	case []any:
		list := make([]any, len(value))
		for i := range value {
			list[i] = c.resolve(s, user, value[i])
		}
		return list
	case object:
		resolved := object{}
		for key := range value {
			resolved[key] = c.resolve(s, user, value[key])
			if key == "Ref" || strings.HasPrefix(key, "Fn::") {
				return c.call(s, user, key, resolved[key])
			}
		}
		return resolved
	}
	return value
}

func (c *cloudFormation) call(s *stack, user *resource, function string, argument any) any {
	pseudo := map[string]string{
		"AWS::Partition": "aws", "AWS::Region": region, "AWS::AccountId": accountID, "AWS::URLSuffix": "amazonaws.com",
		"AWS::StackName": s.Name, "AWS::StackId": s.arn,
	}
	args, _ := argument.([]any)
	switch function {
	case "Ref":
		if value, ok := pseudo[argument.(string)]; ok {
			return value
		}
		return c.create(s, argument.(string), user).id
	case "Fn::GetAtt":
		return attributeOf(c.create(s, args[0].(string), user).id, args[1].(string))
	case "Fn::Sub": // the CDK uses it only for the names of assets
		return argument
	case "Fn::ImportValue":
		if value, ok := c.names[fmt.Sprint("export ", argument)]; ok {
			return value
		}
	case "Fn::Join":
		var parts []string
		for _, part := range args[1].([]any) {
			parts = append(parts, fmt.Sprint(part))
		}
		return strings.Join(parts, args[0].(string))
	case "Fn::Split":
		var parts []any
		for part := range strings.SplitSeq(args[1].(string), args[0].(string)) {
			parts = append(parts, part)
		}
		return parts
	case "Fn::Select":
		if i, err := strconv.Atoi(fmt.Sprint(args[0])); err == nil {
			return args[1].([]any)[i]
		}
	}
	c.t.Fatalf("stack %s: cannot evaluate %s of %v", s.Name, function, argument)
	return nil
}

func attributeOf(id, name string) string {
	switch name {
	case "Arn":
		return "arn:aws:any:" + region + ":" + accountID + ":resource/" + id
	case "FunctionUrl":
		return "https://" + id + ".lambda-url." + region + ".on.aws/"
	case "ApiEndpoint":
		return "https://" + id + ".execute-api." + region + ".amazonaws.com"
	}
	return id + "." + name
}

// find returns the resources of a type whose path starts with scope, ordered by ID.
func (c *cloudFormation) find(scope, resourceType string) (found []*resource) {
	for _, id := range slices.Sorted(maps.Keys(c.resources)) {
		if r := c.resources[id]; r.Type == resourceType && strings.HasPrefix(r.path, scope) {
			found = append(found, r)
		}
	}
	return found
}
