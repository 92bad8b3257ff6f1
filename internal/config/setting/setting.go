// Package setting sets flags from environment variables and from a YAML file. Each setting is declared once, as a flag,
// and has the same parser wherever it is written. The package knows no specific setting.
//
// A flag that is already set keeps its value, so the order of the calls determines the precedence. Errors name the file
// and line, or the variable. They never contain the value of an unknown key, which may be a secret.
package setting

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Entry is a key of the YAML file with its value. The zero value has no children.
type Entry struct {
	Key   string
	file  string
	line  int
	value *yaml.Node
	// parents are the keys that lead to the entry, separated by dots. They are set only in a document of ParseInline.
	parents string
}

// Read parses a YAML file and returns its root entry.
func Read(file string) (Entry, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return Entry{}, err
	}
	return parse(file, text)
}

// ParseInline parses YAML or JSON that is not a file of this machine, such as a property of a template. Such text is
// often generated, so errors locate an entry by its keys. It cannot refer to files or environment variables.
func ParseInline(name string, text []byte) (Entry, error) {
	e, err := parse(name, text)
	e.Key, e.parents = "", name
	return e, err
}

// Inline reports whether the entry comes from ParseInline.
func (e Entry) Inline() bool { return e.parents != "" }

func parse(file string, text []byte) (Entry, error) {
	e := Entry{Key: "the file", file: file, line: 1}
	var document, second yaml.Node
	d := yaml.NewDecoder(bytes.NewReader(text))
	err := d.Decode(&document)
	if err == nil {
		e.value = document.Content[0]
		err = document.Decode(new(any)) // rejects duplicate keys and recursive aliases
	}
	if err == nil {
		err = d.Decode(&second)
	}
	var bad *yaml.LoadError
	switch {
	case errors.Is(err, io.EOF):
		return e, nil
	case err == nil:
		return e, exit.Usagef("%s:%d: a second YAML document begins here", file, second.Line)
	case !errors.As(err, &bad):
		return e, exit.Usagef("%s: %v", file, err)
	case bad.Stage == yaml.ReaderStage: // errors of this stage have no line number
		line := 1 + bytes.Count(text[:min(bad.Mark.Index, len(text))], []byte("\n"))
		return e, exit.Usagef("%s:%d: %s; save the file as UTF-8", file, line, bad.Message)
	case indentedByTab(text, bad.Mark.Line):
		return e, exit.Usagef("%s:%d: is indented with a tab; YAML allows only spaces", file, bad.Mark.Line)
	case bad.ContextMsg != "" && bad.ContextMark.Line != bad.Mark.Line:
		return e, exit.Usagef("%s:%d: %s, %s from line %d", file, bad.Mark.Line, bad.Message, bad.ContextMsg, bad.ContextMark.Line)
	}
	return e, exit.Usagef("%s:%d: %s", file, max(1, bad.Mark.Line), bad.Message)
}

// indentedByTab reports whether a line (counted from 1) is indented with a tab. It skips the zero bytes of UTF-16.
func indentedByTab(text []byte, line int) bool {
	lines := strings.Split(string(text), "\n")
	return line >= 1 && line <= len(lines) && strings.HasPrefix(strings.TrimLeft(lines[line-1], " \x00"), "\t")
}

// Where returns the entry's location: FILE:LINE, or the keys of its parents.
func (e Entry) Where() string {
	if e.Inline() {
		return e.parents
	}
	return fmt.Sprintf("%s:%d", e.file, e.line)
}

// Errorf returns a usage error that starts with the entry's file, line and key.
func (e Entry) Errorf(format string, args ...any) error {
	if e.Key == "" && e.Inline() {
		return exit.Usagef("%s: %s", e.Where(), fmt.Sprintf(format, args...))
	}
	return exit.Usagef("%s: %s: %s", e.Where(), e.Key, fmt.Sprintf(format, args...))
}

func (e Entry) empty() bool { return e.value == nil || e.value.ShortTag() == "!!null" }

// with returns a copy of the entry with another value, resolving an alias.
func (e Entry) with(value *yaml.Node) Entry {
	e.value = value
	if value.Kind == yaml.AliasNode {
		e.value = value.Alias
	}
	return e
}

// items returns the elements of a list, or the entry itself if it is not a list.
func (e Entry) items() (list []Entry) {
	if e.value.Kind != yaml.SequenceNode {
		return []Entry{e}
	}
	for _, item := range e.value.Content {
		list = append(list, e.with(item))
	}
	return list
}

// Entries returns the children of e in file order, followed by those merged in with "<<".
func (e Entry) Entries() ([]Entry, error) {
	if e.empty() {
		return nil, nil
	}
	if e.value.Kind != yaml.MappingNode {
		return nil, e.Errorf(`must have entries of the form "name: value"`)
	}
	var own, merged []Entry
	for pair := range slices.Chunk(e.value.Content, 2) {
		child := Entry{Key: e.with(pair[0]).value.Value, file: e.file, line: pair[0].Line}.with(pair[1])
		if e.Inline() {
			child.parents = strings.TrimSuffix(e.parents+"."+e.Key, ".")
		}
		if pair[0].ShortTag() != "!!merge" {
			own = append(own, child)
			continue
		}
		for _, item := range child.items() {
			more, err := item.Entries()
			if err != nil {
				return nil, err
			}
			merged = append(merged, more...)
		}
	}
	for _, m := range merged {
		if !slices.ContainsFunc(own, func(o Entry) bool { return o.Key == m.Key }) {
			own = append(own, m)
		}
	}
	return own, nil
}

// Child returns the child of e with the given key.
func (e Entry) Child(key string) (Entry, bool) {
	entries, _ := e.Entries()
	if i := slices.IndexFunc(entries, func(child Entry) bool { return child.Key == key }); i >= 0 {
		return entries[i], true
	}
	return Entry{}, false
}

// Text returns a scalar as it is written, and a list or mapping as JSON.
func (e Entry) Text() (string, error) {
	switch {
	case e.empty():
		return "", e.Errorf("has no value")
	case e.value.Kind == yaml.ScalarNode:
		return e.value.Value, nil
	}
	text, err := json.Marshal(e.tree())
	return string(text), err
}

// tree decodes the value. Unlike the YAML library, it keeps a date as a string.
func (e Entry) tree() (value any) {
	switch e.value.Kind {
	case yaml.MappingNode:
		fields := map[string]any{}
		entries, _ := e.Entries() // parse has already rejected invalid merges
		for _, child := range entries {
			fields[child.Key] = child.tree()
		}
		return fields
	case yaml.SequenceNode:
		list := []any{}
		for _, item := range e.items() {
			list = append(list, item.tree())
		}
		return list
	}
	tag := e.value.ShortTag()
	if (tag == "!!bool" || tag == "!!null" && e.value.Value != "") && e.value.Decode(&value) == nil {
		return value // YAML has spellings that JSON lacks, such as True and ~
	}
	if tag == "!!str" || json.Unmarshal([]byte(e.value.Value), &value) != nil {
		return e.value.Value
	}
	return value
}

// args converts the value to command-line arguments for f. For a repeatable flag, each list element is one argument,
// and each mapping entry is one name=value argument. Paths are resolved relative to the file.
func (e Entry) args(f *pflag.Flag) (args []string, err error) {
	_, repeats := f.Value.(pflag.SliceValue)
	kind, _ := pflag.UnquoteUsage(f)
	if e.Inline() && (kind == "file" || kind == "folder" || kind == "variable") {
		return nil, e.Errorf("names a %s, which only a server's configuration file or a command can do", kind)
	}
	items, named := e.items(), repeats && e.value.Kind == yaml.MappingNode
	if named {
		if items, err = e.Entries(); err != nil {
			return nil, err
		}
	}
	for _, item := range items {
		arg := item.value.Value
		switch {
		case item.empty():
			return nil, item.Errorf("has no value")
		case item.value.Kind != yaml.ScalarNode:
			return nil, item.Errorf("must be a single value, not a list or mapping")
		case named:
			arg = item.Key + "=" + arg
		case kind == "file" || kind == "folder":
			if arg, err = item.path(); err != nil {
				return nil, err
			}
		}
		args = append(args, arg)
	}
	if !repeats {
		args = []string{strings.Join(args, ",")}
	}
	return args, nil
}

// path resolves the value relative to the file. It rejects values that a shell or template was meant to expand, because
// the server would otherwise start in a new folder or without a token.
func (e Entry) path() (string, error) {
	switch arg := e.value.Value; {
	case arg == "":
		return "", e.Errorf("is empty; specify a path, or omit the setting")
	case strings.HasPrefix(arg, "~"), strings.Contains(arg, "${"):
		return "", e.Errorf("~ and ${NAME} are not expanded; use an absolute path, or one relative to this file")
	case filepath.IsAbs(arg):
		return arg, nil
	default:
		return filepath.Join(filepath.Dir(e.file), arg), nil
	}
}

// Key returns the configuration file's key for an API field.
func Key(field string) string {
	return strings.NewReplacer(
		"rate_limit.burst", "rate-burst", "rate_limit_per_key.burst", "rate-burst-per-key",
		"scaling.", "", "_per_second", "", ".", "-", "_", "-",
	).Replace(field)
}

// WithKeys returns err as a usage error, with the API fields that are flags of fs replaced by their keys. Quoted text
// is left unchanged.
func WithKeys(fs *pflag.FlagSet, err error) error {
	return exit.Usagef("%s", regexp.MustCompile(`"[^"]*"|[\w./-]+`).ReplaceAllStringFunc(err.Error(), func(word string) string {
		if key := Key(word); fs.Lookup(key) != nil {
			return key
		}
		return word
	}))
}

// Sources maps a flag's name to the origin of its value: an environment variable, or a file and line.
type Sources map[string]string

// Variable returns the name of a flag's environment variable.
func Variable(flag string) string {
	return "SPILLWAY_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// FromEnvironment sets the unset flags from their variables. An empty variable counts as unset.
func (s Sources) FromEnvironment(fs *pflag.FlagSet, lookup func(string) (string, bool)) (err error) {
	fs.VisitAll(func(f *pflag.Flag) {
		if value, _ := lookup(Variable(f.Name)); value != "" && err == nil {
			err = s.set(fs, f, Variable(f.Name), value)
		}
	})
	return err
}

// FromFile sets the unset flags from the children of e. Children named in sections are not flags: FromFile returns
// their entries by section.
func (s Sources) FromFile(fs *pflag.FlagSet, e Entry, sections ...string) (map[string][]Entry, error) {
	entries, err := e.Entries()
	if err != nil {
		return nil, err
	}
	bySection := make(map[string][]Entry)
	for _, child := range entries {
		switch f := fs.Lookup(child.Key); {
		case slices.Contains(sections, child.Key):
			bySection[child.Key], err = child.Entries()
		case f == nil:
			known := slices.Clone(sections)
			fs.VisitAll(func(f *pflag.Flag) { known = append(known, f.Name) })
			err = child.Errorf("unknown setting; here you can set %s", strings.Join(known, ", "))
		default:
			var args []string
			if args, err = child.args(f); err == nil {
				err = s.set(fs, f, child.Where(), args...)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return bySection, nil
}

func (s Sources) set(fs *pflag.FlagSet, f *pflag.Flag, source string, args ...string) error {
	if f.Changed {
		return nil
	}
	s[f.Name] = source
	for _, arg := range args {
		if err := fs.Set(f.Name, arg); err != nil {
			return s.Locate(FlagError(err))
		}
	}
	return nil
}

// Source returns the origin of the flag that err is about, or "" if it has none. The flag is identified by the error's
// API field or by its first word.
func (s Sources) Source(err error) string {
	name, _, _ := strings.Cut(err.Error(), " ")
	if e := new(queue.Error); errors.As(err, &e) && e.Field != "" {
		name = Key(e.Field)
	} else if !strings.HasPrefix(name, "--") {
		return ""
	}
	return s[strings.Trim(name, "-:")]
}

// Locate returns a usage error that starts with the Source of err. It returns an error without a source unchanged.
func (s Sources) Locate(err error) error {
	if err == nil || s.Source(err) == "" {
		return err
	}
	return exit.Usagef("%s: %s", s.Source(err), strings.TrimPrefix(exit.Line(err, ""), "--"))
}

// FlagError rewrites pflag's error for an invalid value, so that it begins with the flag. For a number or a switch it also shows
// the value. Other values may be secrets.
func FlagError(err error) error {
	invalid, ok := errors.AsType[*pflag.InvalidValueError](err)
	if !ok {
		return err
	}
	cause, value := errors.Unwrap(invalid), invalid.GetValue()
	switch kind := strings.TrimSuffix(invalid.GetFlag().Value.Type(), "Slice"); kind {
	case "bool":
		cause = fmt.Errorf("%q is not true or false", value)
	case "float64":
		cause = fmt.Errorf("%q is not a number", value)
	case "int", "int64", "uint", "uint32", "uint64":
		switch unsigned := kind[0] == 'u'; {
		case isDigits(value), !unsigned && isDigits(strings.TrimPrefix(value, "-")):
			cause = fmt.Errorf("%q is out of range", value)
		case unsigned:
			cause = fmt.Errorf("%q is not a non-negative whole number", value)
		default:
			cause = fmt.Errorf("%q is not a whole number", value)
		}
	}
	return fmt.Errorf("--%s: %w", invalid.GetFlag().Name, cause)
}

func isDigits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }
