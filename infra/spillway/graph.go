package spillway

import (
	"regexp"
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"
)

// dependencyGraph is the order in which CloudFormation deploys the resources and stacks of a finished app. It is valid only in a
// validation, because the CDK adds the dependencies that follow from references just before. Its maps are keyed by construct path.
type dependencyGraph struct {
	// overrides has the declarations of resources, which the CDK does not show with their properties.
	overrides map[string]string
	nodes     map[string]*graphNode
	// logicalIDs has the resources of each stack.
	logicalIDs map[string]map[string]*graphNode
	// orderedStacks has the pairs of an earlier and a later stack that the graph has ordered.
	orderedStacks map[[2]string]bool
}

// graphNode caches what the graph has read of a resource, because each call of the CDK is a round trip to Node.js.
type graphNode struct {
	resource        awscdk.CfnResource
	stack           awscdk.Stack
	path, stackPath string
	// parent is the resource of the nested stack that has this resource, or nil.
	parent *graphNode
	// dependencies is nil until it is read.
	dependencies []*graphNode
}

func newGraph(overrides map[string]string) *dependencyGraph {
	return &dependencyGraph{
		overrides: overrides, nodes: make(map[string]*graphNode), logicalIDs: make(map[string]map[string]*graphNode),
		orderedStacks: make(map[[2]string]bool),
	}
}

func pathOf(c constructs.IConstruct) string { return *c.Node().Path() }

// resourcesIn returns the CloudFormation resources at and below scope. With types, it returns only those that have one of them.
func resourcesIn(scope constructs.IConstruct, types ...string) (found []awscdk.CfnResource) {
	for _, c := range *scope.Node().FindAll(constructs.ConstructOrder_PREORDER) {
		if !*awscdk.CfnResource_IsCfnResource(c) {
			continue
		}
		var resource awscdk.CfnResource
		jsii.UnsafeCast(c, &resource) // the app need not link the package of its class
		if len(types) == 0 || slices.Contains(types, *resource.CfnResourceType()) {
			found = append(found, resource)
		}
	}
	return found
}

func (g *dependencyGraph) node(resource awscdk.CfnResource) *graphNode {
	path := pathOf(resource)
	if g.nodes[path] == nil {
		stack := resource.Stack()
		n := &graphNode{resource: resource, stack: stack, path: path, stackPath: pathOf(stack)}
		if parent := stack.NestedStackResource(); parent != nil {
			n.parent = g.node(parent)
		}
		g.nodes[path] = n
	}
	return g.nodes[path]
}

// order makes later wait for earlier, unless it does already. It returns false, and changes nothing, if that would close a cycle.
func (g *dependencyGraph) order(earlier, later *graphNode) bool {
	for a := earlier; a != nil; a = a.parent {
		for b := later; b != nil; b = b.parent {
			if a.stackPath == b.stackPath {
				return g.orderResources(a, b)
			}
		}
	}
	return g.orderStacks(earlier.outermost(), later.outermost())
}

func (g *dependencyGraph) orderStacks(earlier, later *graphNode) bool {
	pair := [2]string{earlier.stackPath, later.stackPath}
	if g.orderedStacks[pair] {
		return true
	}
	if stackReaches(earlier.stack, later.stackPath, make(map[string]bool)) {
		return false
	}
	later.stack.AddStackDependency(earlier.stack, jsii.String("a grant of Spillway"))
	g.orderedStacks[pair] = true
	return true
}

// outermost returns the resource of a top-level stack that is or contains n.
func (n *graphNode) outermost() *graphNode {
	if n.parent != nil {
		return n.parent.outermost()
	}
	return n
}

func stackReaches(from awscdk.Stack, to string, seen map[string]bool) bool {
	path := pathOf(from)
	if path == to || seen[path] {
		return path == to
	}
	seen[path] = true
	return slices.ContainsFunc(*from.Dependencies(), func(next awscdk.Stack) bool { return stackReaches(next, to, seen) })
}

func (g *dependencyGraph) orderResources(earlier, later *graphNode) bool {
	if g.reaches(earlier, later, make(map[*graphNode]bool)) {
		return false
	}
	if !g.reaches(later, earlier, make(map[*graphNode]bool)) {
		later.resource.AddResourceDependency(earlier.resource, nil)
		later.dependencies = append(later.dependencies, earlier)
	}
	return true
}

func (g *dependencyGraph) reaches(from, to *graphNode, seen map[*graphNode]bool) bool {
	if from == to || seen[from] {
		return from == to
	}
	seen[from] = true
	return slices.ContainsFunc(g.dependenciesOf(from), func(next *graphNode) bool { return g.reaches(next, to, seen) })
}

func (g *dependencyGraph) dependenciesOf(n *graphNode) []*graphNode {
	if n.dependencies != nil {
		return n.dependencies
	}
	n.dependencies = []*graphNode{}
	for _, dependency := range *n.resource.ObtainDependencies() {
		if *awscdk.CfnResource_IsCfnResource(dependency) {
			var resource awscdk.CfnResource
			jsii.UnsafeCast(dependency, &resource)
			n.dependencies = append(n.dependencies, g.node(resource))
		}
	}
	known := g.resourcesOf(n)
	for _, id := range referencesIn(n.stack.Resolve([]any{*n.resource.CfnProperties(), g.overrides[n.path]}, nil)) {
		if known[id] != nil {
			n.dependencies = append(n.dependencies, known[id])
		}
	}
	return n.dependencies
}

// resourcesOf returns the resources of a node's stack, by logical ID.
func (g *dependencyGraph) resourcesOf(n *graphNode) map[string]*graphNode {
	if g.logicalIDs[n.stackPath] == nil {
		known := make(map[string]*graphNode)
		for _, resource := range resourcesIn(n.stack) {
			if other := g.node(resource); other.stackPath == n.stackPath {
				id, _ := n.stack.Resolve(resource.LogicalId(), nil).(string)
				known[id] = other
			}
		}
		g.logicalIDs[n.stackPath] = known
	}
	return g.logicalIDs[n.stackPath]
}

var substitution = regexp.MustCompile(`\$\{(\w+)`)

// referencesIn returns the logical IDs and parameters that a part of a template names.
func referencesIn(value any) (ids []string) {
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			ids = append(ids, referencesIn(item)...)
		}
	case map[string]any:
		for key, child := range value {
			first, _ := child.(string)
			if list, ok := child.([]any); ok && len(list) > 0 {
				first, _ = list[0].(string)
			}
			switch key {
			case "Ref", "Fn::GetAtt":
				id, _, _ := strings.Cut(first, ".")
				ids = append(ids, id)
			case "Fn::Sub":
				for _, match := range substitution.FindAllStringSubmatch(first, -1) {
					ids = append(ids, match[1])
				}
			}
			ids = append(ids, referencesIn(child)...)
		}
	}
	return ids
}
