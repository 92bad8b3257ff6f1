package deployed

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// settingPaths locates each setting in a template: at path, in the resource of type typ whose ID contains part. A value
// equal to byDefault is not recorded as a setting.
var settingPaths = []struct{ key, typ, part, path, byDefault string }{
	{"arch", "AWS::Lambda::Function", "Leader", "Properties.Architectures.0", "arm64"},
	{"data", "AWS::DynamoDB::Table", "Table", "DeletionPolicy", "Retain"},
	{"uploadExpiryDays", "AWS::S3::Bucket", "Bucket", "Properties.LifecycleConfiguration.Rules.1.ExpirationInDays", ""},
	{"auth", "AWS::ApiGatewayV2::Authorizer", "", "Properties.AuthorizerType", ""},
	{"jwtIssuer", "AWS::ApiGatewayV2::Authorizer", "", "Properties.JwtConfiguration.Issuer", ""},
	{"jwtAudience", "AWS::ApiGatewayV2::Authorizer", "", "Properties.JwtConfiguration.Audience", ""},
	{"jwtScopes", "AWS::ApiGatewayV2::Route", "", "Properties.AuthorizationScopes", ""},
	{"corsOrigins", "AWS::ApiGatewayV2::Api", "", "Properties.CorsConfiguration.AllowOrigins", ""},
	{"rateLimit", "AWS::ApiGatewayV2::Stage", "", "Properties.DefaultRouteSettings.ThrottlingRateLimit", "2000"},
	{"burstLimit", "AWS::ApiGatewayV2::Stage", "", "Properties.DefaultRouteSettings.ThrottlingBurstLimit", "2000"},
	{"leaderConcurrency", "AWS::Lambda::Function", "Leader", "Properties.ReservedConcurrentExecutions", ""},
	{"compactorConcurrency", "AWS::Lambda::Function", "Compactor", "Properties.ReservedConcurrentExecutions", ""},
	{"compact", "AWS::Lambda::Function", "Compactor", "Properties.Environment.Variables.SPILLWAY_COMPACT", ""},
	{"logLevel", "AWS::Lambda::Function", "Leader", "Properties.Environment.Variables.SPILLWAY_LOG_LEVEL", "info"},
	{"logRetentionDays", "AWS::Logs::LogGroup", "LeaderLogs", "Properties.RetentionInDays", "30"},
	{"tracing", "AWS::Lambda::Function", "Leader", "Properties.TracingConfig.Mode", ""},
	{"alarmTopic", "AWS::CloudWatch::Alarm", "LeaderNotRun", "Properties.AlarmActions.0", ""},
	{"oldestMessageAge", "AWS::CloudWatch::Alarm", "OldestMessageTooOld", "Properties.Threshold", "900"},
}

// settingValues translates "KEY TEMPLATE-VALUE" to the setting's value where the two differ. An absent value is "".
var settingValues = map[string]string{
	"arch x86_64": "amd64", "data Delete": "destroy", "auth JWT": "jwt", "tracing Active": "true", "logRetentionDays ": "0",
}

// infer extracts the settings from the template of a version that had no settings output.
func (s *Stack) infer(template string) error {
	var tpl struct{ Resources map[string]map[string]any }
	if err := json.Unmarshal([]byte(template), &tpl); err != nil {
		return err
	}
	if len(tpl.Resources) == 0 {
		return errors.New("it has no resources")
	}
	find := func(typ, part string) any {
		for id, r := range tpl.Resources {
			if r["Type"] == typ && strings.Contains(id, part) {
				return r
			}
		}
		return nil
	}
	if find("AWS::DynamoDB::Table", "") == nil {
		s.Settings["bucket"], s.Settings["table"] = s.Bucket, s.Table
	}
	for _, p := range settingPaths {
		value := formatValue(valueAt(find(p.typ, p.part), p.path))
		if other, ok := settingValues[p.key+" "+value]; ok {
			value = other
		}
		if value == "" || value == p.byDefault {
			continue
		}
		if p.key == "oldestMessageAge" {
			value += "s"
		}
		s.Settings[p.key] = value
	}
	return nil
}

// valueAt follows a dotted path of keys and indexes into v. It returns nil if the path does not exist.
func valueAt(v any, path string) any {
	for key := range strings.SplitSeq(path, ".") {
		switch node := v.(type) {
		case map[string]any:
			v = node[key]
		case []any:
			i, err := strconv.Atoi(key)
			if err != nil || i >= len(node) {
				return nil
			}
			v = node[i]
		default:
			return nil
		}
	}
	return v
}

// formatValue formats a template value as a setting, joining lists with commas.
func formatValue(v any) string {
	switch v := v.(type) {
	case nil:
		return ""
	case []any:
		words := make([]string, len(v))
		for i := range v {
			words[i] = formatValue(v[i])
		}
		return strings.Join(words, ",")
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	}
	return fmt.Sprint(v)
}
