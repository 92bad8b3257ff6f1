// Package setting gives flags their values from the environment and from a YAML file, so that a setting is declared once,
// as a flag, and is read by one parser wherever it is written.
//
// Vocabulary: an entry is a key of the file with its value; a source is where a flag's value was written.
//
// Invariants: a flag that has a value keeps it, so the order of the calls is the precedence; an error names the file and
// line, or the variable; the value of an unknown key, which may be a secret, is in no error.
//
// Non-goals: knowing any setting.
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
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v4"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Entry is a key with its value. The zero value has no entries below it.
type Entry struct {
	Key   string
	file  string
	line  int
	value *yaml.Node
}

// Read reads a file as one entry.
func Read(file string) (Entry, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return Entry{}, err
	}
	return parse(file, text)
}

func parse(file string, text []byte) (Entry, error) {
	e := Entry{Key: "the file", file: file, line: 1}
	var document, second yaml.Node
	d := yaml.NewDecoder(bytes.NewReader(text))
	err := d.Decode(&document)
	if err == nil {
		e.value = document.Content[0]
		err = document.Decode(new(any)) // refuses keys that are there twice, and aliases without end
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
	case bad.Stage == yaml.ReaderStage: // which counts no lines
		line := 1 + bytes.Count(text[:min(bad.Mark.Index, len(text))], []byte("\n"))
		return e, exit.Usagef("%s:%d: %s; save the file as UTF-8", file, line, bad.Message)
	case indentedByTab(text, bad.Mark.Line):
		return e, exit.Usagef("%s:%d: is indented with a tab; YAML takes only spaces", file, bad.Mark.Line)
	case bad.ContextMsg != "" && bad.ContextMark.Line != bad.Mark.Line:
		return e, exit.Usagef("%s:%d: %s, %s from line %d", file, bad.Mark.Line, bad.Message, bad.ContextMsg, bad.ContextMark.Line)
	}
	return e, exit.Usagef("%s:%d: %s", file, max(1, bad.Mark.Line), bad.Message)
}

// indentedByTab looks at a line, counted from 1. The zeros are those of UTF-16.
func indentedByTab(text []byte, line int) bool {
	lines := strings.Split(string(text), "\n")
	return line >= 1 && line <= len(lines) && strings.HasPrefix(strings.TrimLeft(lines[line-1], " \x00"), "\t")
}

// Where is the file and line of the entry.
func (e Entry) Where() string { return fmt.Sprintf("%s:%d", e.file, e.line) }

// Errorf is a usage error that begins with file, line and key.
func (e Entry) Errorf(format string, args ...any) error {
	return exit.Usagef("%s: %s: %s", e.Where(), e.Key, fmt.Sprintf(format, args...))
}

func (e Entry) empty() bool { return e.value == nil || e.value.ShortTag() == "!!null" }

// with is the entry with another value.
func (e Entry) with(value *yaml.Node) Entry {
	if e.value = value; value.Kind == yaml.AliasNode {
		e.value = value.Alias
	}
	return e
}

// items are those of a list, or else the value itself.
func (e Entry) items() (list []Entry) {
	if e.value.Kind != yaml.SequenceNode {
		return []Entry{e}
	}
	for _, item := range e.value.Content {
		list = append(list, e.with(item))
	}
	return list
}

// Entries are those below e, in the order of the file, and then those that it merges with "<<".
func (e Entry) Entries() ([]Entry, error) {
	if e.empty() {
		return nil, nil
	}
	if e.value.Kind != yaml.MappingNode {
		return nil, e.Errorf(`must have entries of the form "name: value"`)
	}
	var own, merged []Entry
	for pair := range slices.Chunk(e.value.Content, 2) {
		one := Entry{Key: e.with(pair[0]).value.Value, file: e.file, line: pair[0].Line}.with(pair[1])
		if pair[0].ShortTag() != "!!merge" {
			own = append(own, one)
			continue
		}
		for _, item := range one.items() {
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

// Below finds one of the entries below e.
func (e Entry) Below(key string) (Entry, bool) {
	entries, _ := e.Entries()
	if i := slices.IndexFunc(entries, func(one Entry) bool { return one.Key == key }); i >= 0 {
		return entries[i], true
	}
	return Entry{}, false
}

// Text is a plain value as it is written, and a list or mapping as JSON.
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

// tree differs from the library's decoding in that a date stays a text.
func (e Entry) tree() (value any) {
	switch e.value.Kind {
	case yaml.MappingNode:
		fields := map[string]any{}
		entries, _ := e.Entries() // parse has refused what cannot be merged
		for _, one := range entries {
			fields[one.Key] = one.tree()
		}
		return fields
	case yaml.SequenceNode:
		list := []any{}
		for _, item := range e.items() {
			list = append(list, item.tree())
		}
		return list
	}
	if e.value.ShortTag() == "!!str" || json.Unmarshal([]byte(e.value.Value), &value) != nil {
		return e.value.Value
	}
	return value
}

// words are the value as a command line would have it. A list repeats a flag that may be repeated, and so does a mapping,
// with name=value. A path is relative to the file.
func (e Entry) words(f *pflag.Flag) (words []string, err error) {
	_, repeats := f.Value.(pflag.SliceValue)
	kind, _ := pflag.UnquoteUsage(f)
	items, named := e.items(), repeats && e.value.Kind == yaml.MappingNode
	if named {
		if items, err = e.Entries(); err != nil {
			return nil, err
		}
	}
	for _, item := range items {
		word := item.value.Value
		switch {
		case item.empty():
			return nil, item.Errorf("has no value")
		case item.value.Kind != yaml.ScalarNode:
			return nil, item.Errorf("must be a value, with nothing below it")
		case named:
			word = item.Key + "=" + word
		case kind == "file" || kind == "folder":
			if word, err = item.path(); err != nil {
				return nil, err
			}
		}
		words = append(words, word)
	}
	if !repeats {
		words = []string{strings.Join(words, ",")}
	}
	return words, nil
}

// path refuses what a shell or a template was meant to fill in: a server would start in a new folder, or without a token.
func (e Entry) path() (string, error) {
	switch word := e.value.Value; {
	case word == "":
		return "", e.Errorf("is empty; give a path, or leave it out")
	case strings.HasPrefix(word, "~"), strings.Contains(word, "${"):
		return "", e.Errorf("~ and ${NAME} are not expanded; give the path in full, or relative to this file")
	case filepath.IsAbs(word):
		return word, nil
	default:
		return filepath.Join(filepath.Dir(e.file), word), nil
	}
}

// Key is how the file spells a field of the API.
func Key(field string) string {
	return strings.NewReplacer("scaling.", "", "_per_second", "", ".", "-", "_", "-").Replace(field)
}

// Spell makes a usage error in which the fields that are flags of fs have their keys. What is in quotes stays.
func Spell(fs *pflag.FlagSet, err error) error {
	return exit.Usagef("%s", regexp.MustCompile(`"[^"]*"|[\w./-]+`).ReplaceAllStringFunc(err.Error(), func(word string) string {
		if key := Key(word); fs.Lookup(key) != nil {
			return key
		}
		return word
	}))
}

// Sources says where the values of flags were written, by the flag's name.
type Sources map[string]string

// Variable is the name of a flag in the environment.
func Variable(flag string) string {
	return "SPILLWAY_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// FromEnvironment sets the flags that have no value yet. An empty variable counts as none.
func (s Sources) FromEnvironment(fs *pflag.FlagSet, lookup func(string) (string, bool)) (err error) {
	fs.VisitAll(func(f *pflag.Flag) {
		if value, _ := lookup(Variable(f.Name)); value != "" && err == nil {
			err = s.set(fs, f, Variable(f.Name), value)
		}
	})
	return err
}

// FromFile sets the flags that have no value yet to the entries below e. Those that are named as sections are no flags: it
// returns what is below them.
func (s Sources) FromFile(fs *pflag.FlagSet, e Entry, sections ...string) (map[string][]Entry, error) {
	entries, err := e.Entries()
	if err != nil {
		return nil, err
	}
	below := make(map[string][]Entry)
	for _, one := range entries {
		switch f := fs.Lookup(one.Key); {
		case slices.Contains(sections, one.Key):
			below[one.Key], err = one.Entries()
		case f == nil:
			known := slices.Clone(sections)
			fs.VisitAll(func(f *pflag.Flag) { known = append(known, f.Name) })
			err = one.Errorf("unknown setting; here you can set %s", strings.Join(known, ", "))
		default:
			var words []string
			if words, err = one.words(f); err == nil {
				err = s.set(fs, f, one.Where(), words...)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return below, nil
}

func (s Sources) set(fs *pflag.FlagSet, f *pflag.Flag, source string, words ...string) error {
	if f.Changed {
		return nil
	}
	s[f.Name] = source
	for _, word := range words {
		if err := fs.Set(f.Name, word); err != nil {
			return s.Blame(Plain(err))
		}
	}
	return nil
}

// Source is that of the flag that an error is about, which is its first word or its field in the API; empty if there is none.
func (s Sources) Source(err error) string {
	name, _, _ := strings.Cut(err.Error(), " ")
	if e := new(queue.Error); errors.As(err, &e) && e.Field != "" {
		name = Key(e.Field)
	} else if !strings.HasPrefix(name, "--") {
		return ""
	}
	return s[strings.Trim(name, "-:")]
}

// Blame makes an error that has a source a usage error that begins with it, and returns others as they are.
func (s Sources) Blame(err error) error {
	if err == nil || s.Source(err) == "" {
		return err
	}
	return exit.Usagef("%s: %s", s.Source(err), strings.TrimPrefix(exit.Line(err, ""), "--"))
}

// Plain rewrites the error of a flag's value: pflag's own name the Go function that failed.
func Plain(err error) error {
	var invalid *pflag.InvalidValueError
	if errors.As(err, &invalid) {
		cause := errors.Unwrap(invalid)
		if number := new(strconv.NumError); errors.As(cause, &number) {
			what := "a whole number"
			switch invalid.GetFlag().Value.Type() {
			case "bool":
				what = "true or false"
			case "float64":
				what = "a number"
			case "uint64", "uintSlice":
				what = "a whole number from 0 on"
			}
			cause = fmt.Errorf("%q is not %s", invalid.GetValue(), what)
			if errors.Is(number, strconv.ErrRange) {
				cause = fmt.Errorf("%q is out of range", invalid.GetValue())
			}
		}
		err = fmt.Errorf("--%s: %w", invalid.GetFlag().Name, cause)
	}
	return err
}
