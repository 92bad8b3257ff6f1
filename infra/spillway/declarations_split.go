package spillway

import (
	"slices"
	"strings"

	"github.com/aws/aws-cdk-go/awscdk/v2"
	"github.com/aws/constructs-go/constructs/v10"
	"github.com/aws/jsii-runtime-go"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
)

// completion is an aspect that finishes a Declarations when the app is complete.
//
// A function must be deployed after the topics to which it sends, and before its trigger. So if the app defines one of a stack's targets,
// each of the stack's Declarations with targets becomes two resources. That includes those with only imported functions, because they
// can share the policy that names all targets.
type completion struct{ declarations *Declarations }

// Visit implements awscdk.IAspect.
func (c *completion) Visit(constructs.IConstruct) { c.declarations.complete() }

func (d *Declarations) complete() {
	if d.completed {
		return
	}
	d.completed = true
	stack := awscdk.Stack_Of(d.Resource)
	state, targets := d.deployment.stateOf(stack), d.Resource
	if state.definesTargets && len(d.targetPaths) > 0 {
		if d.implicit {
			// The resource keeps its entries and creates what is missing, as it does with imported functions.
			d.topics = d.newResource(stack, d.deployment.uniqueID("Topics"))
		} else {
			targets = d.newResource(d.scope, *d.Resource.Node().Id()+"Targets")
			d.render(targets, d.onlyTargets())
		}
		d.render(d.topics, d.withoutTargets())
		targets.AddResourceDependency(d.topics, nil)
	}
	for _, permission := range d.permissions {
		targets.Node().AddDependency(permission)
	}
	if d.implicit { // it must not create the topics of the others with default settings
		for _, other := range state.declarations {
			d.topics.AddResourceDependency(other.Resource, nil)
		}
	}
}

func (d *Declarations) render(resource awscdk.CfnResource, document section) {
	text := mustEncodeJSON(document)
	d.rendered[pathOf(resource)] = text
	// The property is text, because CloudFormation turns the numbers of a mapping into strings, and resolves no reference in a key.
	resource.AddPropertyOverride(jsii.String("Declarations"), text)
}

func (d *Declarations) withoutTargets() section {
	document := d.document.clone()
	for _, path := range d.targetPaths {
		delete(document.at(path[:len(path)-1]), path[len(path)-1])
	}
	return document
}

func (d *Declarations) onlyTargets() section {
	document := section{}
	for _, path := range d.targetPaths {
		document.at(path[:2]).add(&existing{true})
		document.at(path[:len(path)-1])[path[len(path)-1]] = d.document.at(path)
	}
	return document
}

// declares reports whether the document creates a topic, a link or a TOPIC/SUBSCRIPTION. A wildcard ends the comparison.
func (d *Declarations) declares(name string) bool {
	var declared []string
	for kind, entries := range d.document {
		for item, entry := range entries.(section) {
			subscriptions, _ := entry.(section)["subscriptions"].(section)
			for subscription := range subscriptions {
				declared = append(declared, item+"/"+subscription)
			}
			switch {
			case entry.(section)["existing"] != nil:
			case kind == jobQueuesSection:
				declared = append(declared, reconcile.JobQueueTopics(item)...)
			default:
				declared = append(declared, item)
			}
		}
	}
	if at := strings.IndexAny(name, "*?"); at >= 0 {
		return slices.ContainsFunc(declared, func(each string) bool { return strings.HasPrefix(each, name[:at]) })
	}
	return slices.Contains(declared, name)
}
