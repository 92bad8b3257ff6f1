package provider

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
)

// Event is CloudFormation's request to a custom resource provider. The properties have no Go type, because an event that
// could not be decoded would get no response.
type Event struct {
	RequestType                               string
	RequestID                                 string `json:"RequestId"`
	StackID                                   string `json:"StackId"`
	LogicalResourceID                         string `json:"LogicalResourceId"`
	PhysicalResourceID                        string `json:"PhysicalResourceId"`
	ResponseURL                               string
	ResourceProperties, OldResourceProperties map[string]any
}

// owner identifies a resource as ACCOUNT/STACK/LOGICAL_ID. It leaves out the stack's unique ID, so that a stack that is
// created again can take up what a retained resource of its predecessor has declared.
type owner string

func (e Event) owner() owner {
	// arn:PARTITION:cloudformation:REGION:ACCOUNT:stack/NAME/ID
	prefix, rest, _ := strings.Cut(e.StackID, ":stack/")
	name, _, _ := strings.Cut(rest, "/")
	return owner(prefix[strings.LastIndex(prefix, ":")+1:] + "/" + name + "/" + e.LogicalResourceID)
}

// stack returns ACCOUNT/STACK.
func (o owner) stack() string { return string(o[:max(strings.LastIndex(string(o), "/"), 0)]) }

// properties is the state that an event asks for.
type properties struct {
	// declarations is YAML or JSON. It is empty when the resource is deleted.
	declarations                  string
	deleteData, skipFunctionCheck bool
}

func (e Event) wanted() (p properties, err error) {
	if !strings.Contains(e.StackID, ":stack/") || e.LogicalResourceID == "" {
		return p, exit.Usagef("the event needs a StackId and a LogicalResourceId")
	}
	switch e.RequestType {
	case "Create":
		return parseProperties(e.ResourceProperties)
	case "Update":
		// A rollback is an update with the properties swapped. Neither direction may delete what was declared without the opt-in.
		p, err = parseProperties(e.ResourceProperties)
		p.deleteData = p.deleteData && isTrue(e.OldResourceProperties["DeleteData"])
		return p, err
	case "Delete":
		return properties{deleteData: isTrue(e.ResourceProperties["DeleteData"])}, nil
	}
	return p, exit.Usagef("RequestType must be Create, Update or Delete")
}

// isTrue accepts a string too, because CloudFormation passes every scalar as one.
func isTrue(value any) bool { return strings.EqualFold(fmt.Sprint(value), "true") }

func parseProperties(given map[string]any) (p properties, err error) {
	for _, name := range slices.Sorted(maps.Keys(given)) {
		switch value := given[name]; name {
		case "ServiceToken", "ServiceTimeout", "Revision", "Declarations":
		case "DeleteData", "SkipFunctionCheck":
			if !isTrue(value) && !strings.EqualFold(fmt.Sprint(value), "false") {
				return p, exit.Usagef("%s: must be true or false", name)
			}
		default:
			return p, exit.Usagef("%s: unknown property; you can set Declarations, DeleteData, SkipFunctionCheck and Revision", name)
		}
	}
	p.deleteData, p.skipFunctionCheck = isTrue(given["DeleteData"]), isTrue(given["SkipFunctionCheck"])
	switch value := given["Declarations"].(type) {
	case string:
		p.declarations = value
	case map[string]any:
		text, _ := json.Marshal(value) // it was decoded from JSON
		p.declarations, err = string(text), rejectStructuredPolicies(value["sns-topics"])
	}
	// An empty value is more likely a file that was not found than a request to remove everything.
	if strings.TrimSpace(p.declarations) == "" {
		return p, exit.Usagef("Declarations: must be a mapping, or YAML or JSON text, with the sections %s", strings.Join(reconcile.Sections(), ", "))
	}
	return p, err
}

// rejectStructuredPolicies refuses the policies of SNS whose numbers CloudFormation has turned into strings. A filter
// policy would silently match other messages.
func rejectStructuredPolicies(snsTopics any) error {
	mapping := func(value any) map[string]any {
		m, _ := value.(map[string]any)
		return m
	}
	for name, topic := range mapping(snsTopics) {
		for _, entry := range append(slices.Collect(maps.Values(mapping(mapping(topic)["subscriptions"]))), topic) {
			for _, policy := range []string{"FilterPolicy", "DeliveryPolicy"} {
				if mapping(mapping(entry)[policy]) != nil {
					return exit.Usagef("Declarations.sns-topics.%s: %s: write it as a JSON string, or all of Declarations as text, "+
						"because CloudFormation turns the numbers of a mapping into strings", name, policy)
				}
			}
		}
	}
	return nil
}
