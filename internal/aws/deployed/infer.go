package deployed

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// places say where a template shows a setting: in the resource of a type whose id contains part, by a path into it. The default,
// or what the template has for it, is no setting.
var places = []struct{ key, typ, part, path, byDefault string }{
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
	{"dashboard", "AWS::CloudWatch::Dashboard", "", "Type", "AWS::CloudWatch::Dashboard"},
}

// spelled are values as settings have them, where a template has others. An absent one is "".
var spelled = map[string]string{
	"arch x86_64": "amd64", "data Delete": "destroy", "auth JWT": "jwt", "tracing Active": "true", "logRetentionDays ": "0", "dashboard ": "false",
}

// infer reads the settings out of a template of a version that had no output for them.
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
	for _, p := range places {
		value := text(at(find(p.typ, p.part), p.path))
		if other, ok := spelled[p.key+" "+value]; ok {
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

// at follows a path of keys and indexes into v; nil if it leads nowhere.
func at(v any, path string) any {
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

// text writes a value as a setting has it, lists with commas.
func text(v any) string {
	switch v := v.(type) {
	case nil:
		return ""
	case []any:
		words := make([]string, len(v))
		for i := range v {
			words[i] = text(v[i])
		}
		return strings.Join(words, ",")
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	}
	return fmt.Sprint(v)
}
