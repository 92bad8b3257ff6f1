package deployed

import (
	"regexp"
	"slices"
	"strings"
)

// The CDK derives a logical ID from a construct's path: it joins the letters and digits of the path's IDs, and appends a hash. So the
// resources of one deployment share a prefix. The CDK library includes a template whose IDs have a prefix and a hash already, and
// gets a second one of each.

// Types of resources.
const (
	FunctionType = "AWS::Lambda::Function"
	APIType      = "AWS::ApiGatewayV2::Api"
	LogGroupType = "AWS::Logs::LogGroup"
	stackType    = "AWS::CloudFormation::Stack"
)

// standaloneID is the construct's ID in Spillway's own app, and therefore in the template of a release.
const standaloneID = "Spillway"

const (
	hashPattern = `[0-9A-F]{8}`
	hashLength  = 8
)

var (
	// anchorID matches two functions, because the construct's own ID may hide the name of one: see naming.named.
	anchorID     = regexp.MustCompile(`^(.*)(?:Leader|Compactor)((?:` + hashPattern + `){1,2})$`)
	trailingHash = regexp.MustCompile(hashPattern + `$`)
	notInIDs     = regexp.MustCompile(`[^A-Za-z0-9]`)
)

// Resource is a resource of a stack.
type Resource struct {
	Type string
	// Name is the logical ID. In the result of Deployment.Resources it has no prefix and no hash, as in "ConsumeRole".
	Name string
	// ID is the physical ID. It is empty if the resource has not been created.
	ID string
}

// naming says how the logical IDs of one deployment are made.
type naming struct {
	prefix string
	hashes int
}

// nameOf strips a logical ID of the prefix and the hashes.
func (n naming) nameOf(logicalID string) (name string, ok bool) {
	name, ok = strings.CutPrefix(logicalID, n.prefix)
	for range n.hashes {
		name = trailingHash.ReplaceAllString(name, "")
	}
	return name, ok
}

// path returns the construct's path in its stack, without separators.
func (n naming) path() string {
	if n.hashes > 1 {
		return strings.TrimSuffix(n.prefix, standaloneID)
	}
	return n.prefix
}

// named returns the physical IDs of the resources that have a type and a name.
func (n naming) named(all []Resource, resourceType, name string) []string {
	var exact, shortened []string
	for _, r := range all {
		switch rest, ok := n.nameOf(r.Name); {
		case !ok || r.Type != resourceType:
		case rest == name:
			exact = append(exact, r.ID)
		// The CDK leaves out an ID with which the previous one ends: OrdersApi/Api becomes OrdersApi.
		case len(rest) < len(name) && strings.HasSuffix(n.prefix+rest, name):
			shortened = append(shortened, r.ID)
		}
	}
	if exact != nil {
		return exact
	}
	return shortened
}

// namingsIn returns a naming for each deployment among the resources of a stack. Functions of other programs are ruled out, because
// they do not come as this set.
func namingsIn(all []Resource) (found []naming) {
	for _, r := range all {
		match := anchorID.FindStringSubmatch(r.Name)
		if match == nil || r.Type != FunctionType {
			continue
		}
		n := naming{prefix: match[1], hashes: len(match[2]) / hashLength}
		lacks := func(function string) bool { return n.named(all, FunctionType, function) == nil }
		if !slices.Contains(found, n) && !slices.ContainsFunc([]string{"Produce", "Consume", "Leader", "Compactor"}, lacks) {
			found = append(found, n)
		}
	}
	return found
}

// libraryOutputs returns the outputs that the CDK library has made for a deployment, under the names that the template gives them.
func (n naming) libraryOutputs(outputs map[string]string) map[string]string {
	own := map[string]string{}
	for key, value := range outputs {
		if name, ok := (naming{n.path() + "Outputs", 1}).nameOf(key); ok {
			own[name] = value
		}
	}
	return own
}
