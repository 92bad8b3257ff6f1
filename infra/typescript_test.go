package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/aws/regions"
)

//go:generate go test -count=1 -run ^TestTypeScriptSettings$ . -update-typescript

var updateTypeScript = flag.Bool("update-typescript", false, "write the generated files of sdk/cdk/deployment")

// The jsii package spillway-cdk-deployment has a typed setting for each parameter of the release's template.
func TestTypeScriptSettings(t *testing.T) {
	var all []tsSetting
	for _, p := range parameters() {
		all = append(all, newTSSetting(p))
	}
	for name, want := range map[string]string{"settings": tsInterface(all), "parameters": tsConversion(all)} {
		file := "../sdk/cdk/deployment/src/" + name + ".generated.ts"
		want = "// Code generated from the template's parameters by `go generate ./infra`. DO NOT EDIT.\n" + want
		if *updateTypeScript {
			if err := os.WriteFile(file, []byte(want), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(file); err != nil || string(got) != want {
			t.Errorf("%s is not current (%v): run go generate ./infra", file, err)
		}
	}
}

// tsSetting describes the TypeScript property for one parameter.
type tsSetting struct {
	parameter parameter
	// name and about default to those of the parameter.
	name, about string
	// format is the function of format.ts that converts a value of the type to the parameter's text.
	typ, format string
	enum        bool
}

// tsOverrides returns the settings whose type does not follow from the parameter's constraints.
func tsOverrides() map[string]tsSetting {
	duration := tsSetting{typ: "Duration", format: "duration"}
	list := tsSetting{typ: "string[]", format: "list"}
	return map[string]tsSetting{
		"arch":                   {typ: "Architecture", format: "text", enum: true},
		"alarms":                 {typ: "AlarmSet", format: "text", enum: true},
		"metrics":                {typ: "MetricsMode", format: "text", enum: true},
		"producerLinger":         duration,
		"pollPause":              duration,
		"pollPauseAfter":         duration,
		"oldestMessageAge":       {typ: "Duration", format: "seconds", about: "Age of an unconsumed message that raises an alarm"},
		"defaultMaxBacklogBytes": {typ: "Size", format: "bytes", about: "Backlog at which new topics refuse sends, or 0 for no limit"},
		"tableCapacity":          {typ: "TableCapacity", format: "capacity", about: "Provisioned capacity of the table"},
		"jwtAudience":            list,
		"corsOrigins":            list,
		"forwardAdmins":          list,
		"alarmTopic":             {typ: "sns.ITopic", format: "topic", about: "The SNS topic that gets the alarms"},
		"sqsKeys":                {typ: "secretsmanager.ISecret", format: "secret", about: "A secret with the keys that may call the SQS and SNS APIs"},
		"bucket":                 {typ: "s3.IBucket", format: "bucket"},
		"table":                  {typ: "dynamodb.ITable", format: "table"},
		"permissionsBoundary": {
			typ: "iam.IManagedPolicy", format: "policy",
			about: "The permissions boundary of every role. A boundary of the app or the stack takes precedence",
		},
		"kmsKey": {
			name: "encryptionKey", typ: "kms.IKey", format: "key",
			about: "A customer managed key for the table, the bucket and the logs. If the app creates the key, its policy gets " +
				"the statement that CloudWatch Logs needs. An imported key must already have it",
		},
		"previousKmsKeys": {
			name: "previousEncryptionKeys", typ: "kms.IKey[]", format: "keys",
			about: "Further keys that messages may be encrypted with. To set or change encryptionKey on a deployed stack, first add " +
				"the new key here, and swap the two in a second deployment. To remove encryptionKey, move it here",
		},
	}
}

func newTSSetting(p parameter) tsSetting {
	s, overridden := tsOverrides()[p.name]
	if !overridden {
		s = inferTSType(p)
	}
	s.parameter = p
	s.name = cmp.Or(s.name, p.name)
	about := regexp.MustCompile(`\. Default: [^.]*|, separated by commas( without spaces)?`).ReplaceAllString(p.about, "")
	s.about = cmp.Or(s.about, about)
	return s
}

func inferTSType(p parameter) tsSetting {
	_, numeric := p.leaf.(float64)
	switch example := cmp.Or(p.allowed...); {
	case example == "true" || example == "false":
		return tsSetting{typ: "boolean", format: "text"}
	case numeric || regexp.MustCompile(`^\d+$`).MatchString(example):
		return tsSetting{typ: "number", format: "integer"}
	case example != "":
		return tsSetting{typ: strings.ToUpper(p.name[:1]) + p.name[1:], format: "text", enum: true}
	case strings.Contains(p.about, "separated by commas"):
		return tsSetting{typ: "string[]", format: "list"}
	default:
		return tsSetting{typ: "string", format: "text"}
	}
}

// defaultText describes the value that a stack gets if the setting is left out.
func (s tsSetting) defaultText() string {
	p := s.parameter
	if standard, ok := preset.Defaults(preset.Standard).Values()[p.name]; ok {
		if lean := preset.Defaults(preset.Lean).Values()[p.name]; lean != standard {
			return standard + ", or " + lean + " with the lean preset"
		}
		return standard
	}
	_, stated, _ := strings.Cut(p.about, ". Default: ")
	stated, _, _ = strings.Cut(stated, ". ")
	return cmp.Or(stated, p.def, "none") + p.unit
}

func tsInterface(all []tsSetting) string {
	var enums, fields strings.Builder
	for _, s := range all {
		about := strings.ReplaceAll(s.about, "*/", "* /")
		fmt.Fprintf(&fields, "  /**\n   * %s.\n   *\n   * @default - %s\n   */\n  readonly %s?: %s;\n", about, s.defaultText(), s.name, s.typ)
		if !s.enum {
			continue
		}
		fmt.Fprintf(&enums, "/** The values of the setting %s. */\nexport enum %s {\n", s.name, s.typ)
		for _, value := range slices.DeleteFunc(slices.Clone(s.parameter.allowed), func(v string) bool { return v == "" }) {
			fmt.Fprintf(&enums, "  %s = '%s',\n", strings.ToUpper(strings.ReplaceAll(value, "-", "_")), value)
		}
		enums.WriteString("}\n\n")
	}
	imports := []string{"Duration", "Size"}
	for _, module := range []string{"dynamodb", "iam", "kms", "s3", "secretsmanager", "sns"} {
		if strings.Contains(fields.String(), "?: "+module+".") {
			imports = append(imports, "aws_"+module+" as "+module)
		}
	}
	return fmt.Sprintf("import { %s } from 'aws-cdk-lib';\nimport { TableCapacity } from './table-capacity';\n\n"+
		"%s/** The settings of a deployment. */\nexport interface SpillwaySettings {\n%s}\n", strings.Join(imports, ", "), &enums, &fields)
}

func tsConversion(all []tsSetting) string {
	var conversions strings.Builder
	for _, s := range all {
		fmt.Fprintf(&conversions, "    %s: format.optional(format.%s, '%[3]s', settings.%[3]s),\n", s.parameter.name, s.format, s.name)
	}
	withoutURLs, _ := json.Marshal(regions.WithoutFunctionURLs()) // a list of strings always marshals
	return fmt.Sprintf(`import * as format from './format';
import { SpillwaySettings } from './settings.generated';

export const REGIONS_WITHOUT_FUNCTION_URLS: string[] = %s;

/** The environment variable that turns off the check of the region. */
export const SKIP_REGION_CHECK = '%s';

/** Returns the text of each parameter whose setting is given. */
export function toParameters(settings: SpillwaySettings): Record<string, string | undefined> {
  return {
%s  };
}
`, withoutURLs, regions.SkipVariable, &conversions)
}
