package regions

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
)

// FunctionURLType is the CloudFormation resource type of a function URL.
const FunctionURLType = "AWS::Lambda::Url"

// urlsOffRule rejects an update that turns function URLs on but reuses the template without them, as CloudFormation's
// console does by default. That update would otherwise succeed and create no URL.
const urlsOffRule = `{"Assertions": [{
	"Assert": {"Fn::Or": [
		{"Fn::Equals": [{"Ref": "functionUrls"}, "false"]},
		{"Fn::And": [{"Fn::Equals": [{"Ref": "functionUrls"}, ""]}, {"Fn::Not": [{"Fn::Equals": [{"Ref": "preset"}, "lean"]}]}]}
	]},
	"AssertDescription": "This copy of the template has no function URLs. To turn them on, use spillway deploy or the template of the release"
}]}`

// RemoveFunctionURLs returns the template of a release without its function URLs and their outputs. CloudFormation may
// reject a resource type that the region lacks even if the resource's condition is false.
func RemoveFunctionURLs(template []byte) ([]byte, error) {
	type object = map[string]any
	var tpl object
	if err := json.Unmarshal(template, &tpl); err != nil {
		return nil, fmt.Errorf("parse the template: %w", err)
	}
	resources, _ := tpl["Resources"].(object)
	maps.DeleteFunc(resources, func(_ string, value any) bool {
		resource, _ := value.(object)
		return resource["Type"] == FunctionURLType
	})
	outputs, _ := tpl["Outputs"].(object)
	delete(outputs, "FunctionUrl")
	delete(outputs, "SqsFunctionUrl")
	if err := removeUnusedConditions(tpl); err != nil {
		return nil, err
	}

	rules := object{"FunctionUrlsOff": json.RawMessage(urlsOffRule)}
	existing, _ := tpl["Rules"].(object)
	maps.Copy(rules, existing)
	tpl["Rules"] = rules

	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", " ")
	if err := encoder.Encode(tpl); err != nil {
		return nil, fmt.Errorf("encode the template: %w", err)
	}
	return out.Bytes(), nil
}

// removeUnusedConditions removes the conditions whose name occurs only in their definition, because linters report them.
func removeUnusedConditions(tpl map[string]any) error {
	text, err := json.Marshal(tpl)
	if err != nil {
		return fmt.Errorf("encode the template: %w", err)
	}
	conditions, _ := tpl["Conditions"].(map[string]any)
	maps.DeleteFunc(conditions, func(name string, _ any) bool { return bytes.Count(text, []byte(`"`+name+`"`)) == 1 })
	return nil
}
