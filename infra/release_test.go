package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/infra/spillway"
	"github.com/spillway-mq/spillway/internal/aws/deployed"
)

const testKey = "arn:aws:kms:us-east-1:000000000000:key/1234"

// releaseTemplate returns the template of a release with empty archives.
func releaseTemplate(t *testing.T) (tpl object) {
	t.Helper()
	dir := t.TempDir()
	for _, f := range spillway.Functions() {
		for _, arch := range []string{"arm64", "amd64"} {
			if err := os.WriteFile(filepath.Join(dir, fmt.Sprintf("%s-%s-0123456789ab.zip", f, arch)), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	var log bytes.Buffer
	if err := writeRelease(map[string]any{"version": "v1.2.3"}, dir, &log); err != nil {
		t.Fatalf("%v\n%s", err, &log)
	}
	data, err := os.ReadFile(filepath.Join(dir, "template.json"))
	if err != nil {
		t.Fatal(err)
	}
	if len(data) > 1_000_000 {
		t.Errorf("the template has %d bytes, more than CloudFormation reads from S3", len(data))
	}
	if err := json.Unmarshal(data, &tpl); err != nil {
		t.Fatal(err)
	}
	return tpl
}

// TestReleaseTemplateMatchesConstruct: for any choice of parameters the template is the one that the construct
// synthesizes for the same settings.
func TestReleaseTemplateMatchesConstruct(t *testing.T) {
	tpl := releaseTemplate(t)
	if text := fmt.Sprint(tpl); strings.Contains(text, "cdk-") || strings.Contains(text, "7130") {
		t.Error("the template contains a CDK reference or a placeholder")
	}
	t.Run("included in a CDK app", func(t *testing.T) { checkIncludedPassesCDKNag(t, tpl) })
	t.Run("restore window and retentions", func(t *testing.T) { checkRetentions(t, tpl) })
	parts := []map[string]any{
		{"alarmTopic": "arn:aws:sns:us-east-1:000000000000:ops", "logLevel": "warn", "uploadOrigins": "https://c.example,https://d.example", "forwardAdmins": "*", "producerLinger": "0s", "sqsKeys": "arn:aws:secretsmanager:us-east-1:000000000000:secret:keys-Ab12Cd"},
		{"auth": "jwt", "jwtIssuer": "https://issuer.example", "jwtAudience": "a,b", "arch": "amd64", "logRetentionDays": "0", "permissionsBoundary": "arn:aws:iam::000000000000:policy/Boundary"},
		{"bucket": "old-bucket", "table": "old-table", "defaultRetention": "7d,consumed=1h", "defaultMaxBacklogBytes": "2GB", "rateLimit": "5", "burstLimit": "6", "sqsRateLimit": "7", "sqsBurstLimit": "8", "oldestMessageAge": "60", "corsOrigins": "https://a.example,https://b.example", "logRetentionDays": "400"},
	}
	// Each case costs a synthesis, so the cost settings share the combinations of the parts.
	costs := []map[string]any{
		{},
		{"preset": "lean", "warmWriteUnits": "12000", "maxMemory": "512"},
		{"preset": "lean", "dashboard": "true", "accessLog": "true", "recoveryDays": "1", "functionMemory": "1024", "fanOutMemory": "4096", "tableCapacity": "5/10"},
		{"preset": "standard", "dashboard": "true", "metrics": "all", "functionUrls": "true", "accessLog": "false", "recoveryDays": "0", "tableCapacity": "25/20", "apiConcurrency": "7", "warmWriteUnits": "0"},
		{"alarms": "essential", "dashboard": "false", "metrics": "bulk", "accessLog": "false", "tableCapacity": "5/10", "pollPause": "20s", "pollPauseAfter": "5m0s", "maxMemory": "1024"},
		{"preset": "lean", "dashboard": "true", "alarms": "all", "apiConcurrency": "0", "tableCapacity": "on-demand", "warmWriteUnits": "4000"},
		{"preset": "lean", "alarms": "all", "metrics": "all", "functionUrls": "false", "maxMemory": "3008"},
		{"preset": "lean", "dashboard": "true", "metrics": "all", "pollPause": "0s", "maxMemory": "2048", "fanOutMemory": "1500"},
	}
	// Each choice of keys meets both new and existing storage.
	keys := []map[string]any{
		{},
		{"kmsKey": testKey + "a"},
		{"kmsKey": testKey + "a", "sqsKeys": "arn:aws:secretsmanager:us-east-1:000000000000:secret:keys-Ab12Cd"},
		{"previousKmsKeys": testKey + "b," + testKey + "c"},
		{"kmsKey": testKey + "a", "previousKmsKeys": testKey + "b," + testKey + "c"},
	}
	for choice := range 1 << len(parts) {
		settings := maps.Clone(costs[choice])
		maps.Copy(settings, keys[choice%len(keys)])
		for i, part := range parts {
			if choice&(1<<i) != 0 {
				maps.Copy(settings, part)
			}
		}
		t.Run(fmt.Sprint(settings), func(t *testing.T) {
			values := parameterValues(tpl, settings)
			got := evaluation{tpl, values}.all()
			checkWithoutFunctionURLs(t, tpl, values)

			given := maps.Clone(settings)
			given["version"] = "v1.2.3"
			if age, ok := given["oldestMessageAge"]; ok {
				given["oldestMessageAge"] = fmt.Sprint(age, "s")
			}
			direct := template(t, "Spillway", given)
			compare(t, "", got, evaluation{tpl: direct}.all())
			checkSuppressions(t, tpl, direct)
			if settings["preset"] == "lean" && settings["functionUrls"] == nil {
				if got["output FunctionUrl"] == nil || (got["output SqsFunctionUrl"] != nil) != (settings["sqsKeys"] != nil) {
					t.Errorf("function URLs: %v and %v", got["output FunctionUrl"], got["output SqsFunctionUrl"])
				}
			}
		})
	}
}

// parameterValues returns the template's defaults, overridden by the given values.
func parameterValues(tpl, given object) object {
	values := object{codeBucket: "code"}
	for name, p := range section(tpl, "Parameters") {
		if def, ok := p.(object)["Default"]; ok {
			values[name] = def
		}
	}
	maps.Copy(values, given)
	return values
}

// checkRetentions checks what an existing stack keeps when it gets this template. With no parameter set, it must keep at
// least what every earlier template kept.
func checkRetentions(t *testing.T, tpl object) {
	for days, given := range map[string]object{
		"35": {},
		"3":  {"recoveryDays": "3", "dashboard": "false", "metrics": "bulk", "pollPause": "5s", "pollPauseAfter": "0s"},
	} {
		got := map[string]bool{}
		for _, entry := range (evaluation{tpl, parameterValues(tpl, given)}).all() {
			r, _ := entry.(object)
			switch r["Type"] {
			case "AWS::DynamoDB::Table":
				got[fmt.Sprint("table ", section(r, "Properties", "PointInTimeRecoverySpecification")["RecoveryPeriodInDays"])] = true
			case "AWS::S3::Bucket":
				for _, rule := range section(r, "Properties", "LifecycleConfiguration")["Rules"].([]any) {
					for _, expiry := range []string{"NoncurrentVersionExpiration", "ExpirationInDays"} {
						if value := rule.(object)[expiry]; value != nil {
							got[fmt.Sprint("bucket ", value)] = true
						}
					}
				}
			case "AWS::Logs::LogGroup":
				got[fmt.Sprint("logs ", section(r, "Properties")["RetentionInDays"])] = true
			case "AWS::Lambda::Function":
				environment, _ := section(r, "Properties")["Environment"].(object)
				if variables, _ := environment["Variables"].(object); variables["SPILLWAY_DEFAULT_RETENTION"] != nil {
					got[fmt.Sprint("topics ", variables["SPILLWAY_DEFAULT_RETENTION"])] = true
				}
			}
		}
		want := []string{"bucket map[NoncurrentDays:" + days + "]", "logs 30", "table " + days, "topics forever"}
		if kept := slices.Sorted(maps.Keys(got)); !slices.Equal(kept, want) {
			t.Errorf("with %v the stack keeps %q, want %q", given, kept, want)
		}
	}
}

func compare(t *testing.T, path string, got, want any) {
	t.Helper()
	a, isObject := got.(object)
	b, both := want.(object)
	if !isObject || !both {
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %v, want %v", path, got, want)
		}
		return
	}
	either := maps.Clone(a)
	maps.Copy(either, b)
	for key := range either {
		compare(t, path+"/"+key, a[key], b[key])
	}
}

// evaluation resolves what depends on parameters, as CloudFormation does.
type evaluation struct {
	tpl    object
	values object
}

// all returns the resources and outputs whose conditions hold, without the function code and the settings output.
func (e evaluation) all() object {
	out := object{}
	for id, r := range section(e.tpl, "Resources") {
		r := r.(object)
		if !e.exists(r) {
			continue
		}
		properties := object{} // the CDK omits them if they are empty
		if r["Properties"] != nil {
			properties = e.value(r["Properties"]).(object)
		}
		delete(properties, "Code")
		out[id] = object{"Type": r["Type"], "DeletionPolicy": r["DeletionPolicy"], "UpdateReplacePolicy": r["UpdateReplacePolicy"], "Properties": properties}
	}
	for id, o := range section(e.tpl, "Outputs") {
		if id != deployed.Output && e.exists(o.(object)) {
			out["output "+id] = e.value(o.(object)["Value"])
		}
	}
	return out
}

func (e evaluation) exists(entry object) bool {
	condition, ok := entry["Condition"].(string)
	return !ok || e.holds(holds(condition))
}

func (e evaluation) holds(condition object) bool {
	if name, ok := condition["Condition"].(string); ok {
		return e.holds(section(e.tpl, "Conditions", name))
	}
	if not, ok := condition["Fn::Not"].([]any); ok {
		return !e.holds(not[0].(object))
	}
	if all, ok := condition["Fn::And"].([]any); ok {
		return !slices.ContainsFunc(all, func(c any) bool { return !e.holds(c.(object)) })
	}
	if some, ok := condition["Fn::Or"].([]any); ok {
		return slices.ContainsFunc(some, func(c any) bool { return e.holds(c.(object)) })
	}
	both := condition["Fn::Equals"].([]any)
	return e.value(both[0]) == e.value(both[1])
}

type nothing struct{}

func (e evaluation) value(v any) any {
	switch v := v.(type) {
	case []any:
		out := []any{}
		for _, item := range v {
			if value := e.value(item); value != (nothing{}) {
				out = append(out, value)
			}
		}
		return out
	case object:
		if name, ok := v["Ref"].(string); ok {
			if name == "AWS::NoValue" {
				return nothing{}
			}
			if value, ok := e.values[name]; ok {
				return value
			}
		}
		if args, ok := v["Fn::If"].([]any); ok {
			if e.holds(object{"Condition": args[0]}) {
				return e.value(args[1])
			}
			return e.value(args[2])
		}
		out := object{}
		for key := range v {
			if value := e.value(v[key]); value != (nothing{}) {
				out[key] = value
			}
		}
		return e.function(out)
	case float64:
		return fmt.Sprint(v) // parameters are texts
	default:
		return v
	}
}

// function evaluates an intrinsic function whose arguments are resolved.
func (e evaluation) function(v object) any {
	if args, ok := v["Fn::Split"].([]any); ok {
		parts := []any{}
		for part := range strings.SplitSeq(args[1].(string), args[0].(string)) {
			parts = append(parts, part)
		}
		return parts
	}
	if args, ok := v["Fn::Select"].([]any); ok {
		index, _ := strconv.Atoi(args[0].(string))
		return args[1].([]any)[index]
	}
	if args, ok := v["Fn::FindInMap"].([]any); ok {
		return section(e.tpl, "Mappings", args[0].(string), args[1].(string))[args[2].(string)]
	}
	args, ok := v["Fn::Join"].([]any)
	if !ok {
		return v
	}
	var parts []any
	for _, part := range args[1].([]any) {
		if nested, ok := part.(object); ok && nested["Fn::Join"] != nil {
			parts = append(parts, nested["Fn::Join"].([]any)...)
		} else {
			parts = append(parts, part)
		}
	}
	joined := []any{""}
	for _, part := range parts {
		text, isText := part.(string)
		if last, ok := joined[len(joined)-1].(string); ok && isText {
			joined[len(joined)-1] = last + text
		} else {
			joined = append(joined, part)
		}
	}
	if len(joined) == 1 {
		return joined[0]
	}
	return object{"Fn::Join": slices.DeleteFunc(joined, func(part any) bool { return part == "" })}
}

// The parameter arch offers exactly the architectures whose functions the release has.
func TestReleaseArchitectures(t *testing.T) {
	for built, want := range map[string]string{
		"arm64 amd64": "arm64 [arm64 amd64] 2",
		"arm64":       "arm64 [arm64] 1",
		"amd64":       "amd64 [amd64] 1",
	} {
		dir, last := t.TempDir(), ""
		if _, err := findArchives(dir); err == nil {
			t.Error("an empty folder was accepted")
		}
		for arch := range strings.FieldsSeq(built) {
			for _, f := range spillway.Functions() {
				last = filepath.Join(dir, fmt.Sprintf("%s-%s-0123456789ab.zip", f, arch))
				if err := os.WriteFile(last, nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
		archives, err := findArchives(dir)
		if err != nil {
			t.Fatal(err)
		}
		tpl := object{"Resources": object{}, "Outputs": object{}}
		parametrize(tpl)
		setArchives(tpl, archives)
		arch := section(section(tpl, "Parameters"), "arch")
		if got := fmt.Sprintf("%v %v %d", arch["Default"], arch["AllowedValues"], len(archives)); got != want {
			t.Errorf("%s: default, allowed values and number of mappings = %s, want %s", built, got, want)
		}
		if err := os.Remove(last); err != nil {
			t.Fatal(err)
		}
		if _, err := findArchives(dir); err == nil {
			t.Errorf("%s: a release without one of its functions was accepted", built)
		}
	}
}

func TestTemplateRefusesToWarmAProvisionedTable(t *testing.T) {
	tpl := object{"Resources": object{}, "Outputs": object{}}
	parametrize(tpl)
	r := section(tpl, "Rules", "Warming")
	assertion := section(r["Assertions"].([]any)[0].(object), "Assert")
	for _, units := range []string{"", "0", "8000"} {
		for _, capacity := range []string{"", "on-demand", "5/5"} {
			e := evaluation{tpl, object{"warmWriteUnits": units, "tableCapacity": capacity}}
			if refused := e.holds(section(r, "RuleCondition")) && !e.holds(assertion); refused != (units == "8000" && capacity == "5/5") {
				t.Errorf("%v: refused = %t", e.values, refused)
			}
		}
	}
}
