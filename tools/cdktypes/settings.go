package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// group has the settings of a topic, subscription, job queue or trigger.
type group struct {
	kind     string
	settings []setting
	// defaults, by key, replace those of the flags.
	defaults map[string]string
}

// words returns the kind in lower case, such as "job queue".
func (g group) words() string {
	return strings.ToLower(regexp.MustCompile(`\B[A-Z]`).ReplaceAllString(g.kind, " $0"))
}

// setting is a field of the Go construct, with the flag that its tag names.
type setting struct {
	field, key, goType string
	flag               *pflag.Flag
}

// enum lists the values of a setting that is a string in Go.
type enum struct {
	name   string
	values []string
}

// enums are keyed by the setting's key.
func enums() map[string]enum {
	return map[string]enum{
		"delays":     {"Delays", []string{wire.DelaysIgnored, wire.DelaysAllowed}},
		"files":      {"FileFormat", []string{wire.FilesNone, wire.FilesParquet}},
		"compaction": {"Compaction", []string{wire.CompactionNone, wire.CompactionLatestPerKey}},
		"ordering":   {"Ordering", []string{wire.OrderingNone, wire.OrderingKey}},
		"mode":       {"TriggerMode", []string{string(queue.TriggerSync), string(queue.TriggerAsync)}},
	}
}

// readGroups returns the settings of topics, subscriptions, job queues and triggers. dir has the source of the Go construct.
func readGroups(dir string) ([]group, error) {
	topic, subscription := pflag.NewFlagSet("Topic", pflag.ContinueOnError), pflag.NewFlagSet("Subscription", pflag.ContinueOnError)
	new(resourceflag.Topic).Register(topic, true)
	new(resourceflag.Subscription).Register(subscription)
	new(resourceflag.Subscription).RegisterFixed(subscription)
	trigger, err := readTrigger(dir)
	groups := []group{groupOfFlags(topic), groupOfFlags(subscription), jobQueueGroup(), trigger}
	for _, g := range groups {
		for _, s := range g.settings {
			if tsType, _ := s.typeScript(); tsType == "" || s.goType == "" {
				return nil, fmt.Errorf("%s: the type of --%s has no counterpart in Go or TypeScript", g.kind, s.key)
			}
		}
	}
	return groups, err
}

func jobQueueGroup() group {
	flags := pflag.NewFlagSet("JobQueue", pflag.ContinueOnError)
	new(resourceflag.JobQueue).Register(flags)
	g := groupOfFlags(flags)
	g.settings = slices.DeleteFunc(g.settings, func(s setting) bool { return s.key == "start" }) // a new queue runs all its jobs
	g.defaults = resourceflag.JobQueueDefaults()
	for i, s := range g.settings {
		s.flag.Usage = strings.NewReplacer(
			"message moves to --dead-letter-topic; 0 = no limit", "job has failed", "; 0 = no lookups", "", "; 0 = the default (15m)", "",
		).Replace(s.flag.Usage)
		if g.defaults[s.key] == "true" { // a zero field is not declared
			g.settings[i].goType = "*bool"
		}
	}
	return g
}

// groupOfFlags returns a setting for each flag, in the order of their definition.
func groupOfFlags(flags *pflag.FlagSet) group {
	g := group{kind: flags.Name()}
	flags.SortFlags = false
	flags.VisitAll(func(flag *pflag.Flag) {
		s := setting{key: flag.Name, flag: flag, goType: map[string]string{
			"bool": "bool", "int": "int", "int64": "int64", "size": "int64", "float64": "float64",
			"duration": "time.Duration", "string": "string", "stringArray": "[]string",
		}[flag.Value.Type()]}
		for word := range strings.SplitSeq(strings.Replace(flag.Name, "ttl", "TTL", 1), "-") {
			s.field += capitalize(word)
		}
		switch flag.Name {
		case "segments": // an alias
			return
		case "attribute":
			s.field, s.goType = "Attributes", "map[string]string"
		case "backoff":
			s.goType = "[]time.Duration"
		}
		g.settings = append(g.settings, s)
	})
	return g
}

// readTrigger reads the settings of a trigger from the construct's source, because their names differ from those of the flags.
func readTrigger(dir string) (group, error) {
	g, flags := group{kind: "Trigger"}, pflag.NewFlagSet("", pflag.ContinueOnError)
	new(resourceflag.Trigger).Register(flags)
	fields, err := readFields(filepath.Join(dir, "triggers.go"), "triggerSettings")
	for _, field := range fields {
		s := settingOf(field)
		if s.key == "" || s.key == "function" || s.key == "forward" { // a trigger's target is no option
			continue
		}
		s.flag = flags.Lookup(s.key)
		if s.flag == nil {
			return g, fmt.Errorf("triggerSettings: %s is not a flag", s.key)
		}
		g.settings = append(g.settings, s)
	}
	return g, err
}

func readFields(path, structName string) ([]*ast.Field, error) {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for node := range ast.Preorder(file) {
		if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.Name == structName {
			if definition, ok := spec.Type.(*ast.StructType); ok {
				return definition.Fields.List, nil
			}
		}
	}
	return nil, fmt.Errorf("%s has no struct %s", path, structName)
}

func settingOf(field *ast.Field) setting {
	if field.Tag == nil {
		return setting{}
	}
	key := reflect.StructTag(strings.Trim(field.Tag.Value, "`")).Get("key")
	return setting{field: field.Names[0].Name, key: key, goType: types.ExprString(field.Type)}
}

func capitalize(text string) string { return strings.ToUpper(text[:1]) + text[1:] }

// property returns the setting's name in the library. It turns DefaultTTL into defaultTtl, as the CDK writes abbreviations.
func (s setting) property() string {
	letters, afterUpper := []rune(s.field), true
	for i, letter := range letters {
		if afterUpper {
			letters[i] = unicode.ToLower(letter)
		}
		afterUpper = unicode.IsUpper(letter)
	}
	return string(letters)
}

// typeScript returns the setting's type in the library, and the kind that says how the library writes its value.
func (s setting) typeScript() (tsType, kind string) {
	if e, ok := enums()[s.key]; ok {
		return e.name, "plain"
	}
	switch {
	case s.flag.Value.Type() == "size":
		return "Size", "size"
	case strings.HasSuffix(s.key, "-topic"):
		return "ITopic", "topic"
	case s.goType == "time.Duration":
		return "Duration", "duration"
	case s.goType == "[]time.Duration":
		return "Duration[]", "durations"
	}
	return map[string]string{
		"bool": "boolean", "*bool": "boolean", "int": "number", "int64": "number", "float64": "number",
		"string": "string", "[]string": "string[]", "map[string]string": "{ [name: string]: string }",
	}[s.goType], "plain"
}
