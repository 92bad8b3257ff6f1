package input_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
)

func TestTitleIsSkipped(t *testing.T) {
	for name, c := range map[string]struct {
		title    string
		inStream bool
	}{
		"plain":              {"Orders\n", false},
		"padded":             {"Orders~~\n", true},
		"above a blank line": {"Orders\n\n", true},
		"above an empty row": {"Orders~~\n~~\n", true},
		"two lines":          {"Orders\nJanuary 2026\n", false},
		"with a comma":       {"Orders, January\n\n", false},
		"with a line break":  {"\"Orders\nJanuary\"~~\n", true},
		"labels and values":  {"Account~17~\nMonth~January~\n~~\n", false},
		"after sep=":         {"sep=~\nOrders\n", false},
	} {
		for _, delimiter := range []string{",", ";", "\t", "|"} {
			for _, ending := range []string{"\n", "\r\n", "\r"} {
				text := strings.NewReplacer("~", delimiter, "\n", ending).Replace(c.title + "id~name~city\n1~Ann~Rome\n~~\n")
				header := strings.Count(c.title, "\n") + 1
				want := []string{fmt.Sprintf(`%d |{"id":"1","name":"Ann","city":"Rome"}`, header+1)}
				for _, o := range []input.Options{{Format: input.CSV, ReadAhead: !c.inStream}, {Format: input.CSV, HeaderLine: header}} {
					if got, err := readAll(t, text, o); err != nil || !slices.Equal(got, want) {
						t.Errorf("%s, %q, header line %d: got %q, %v; want %q", name, text, o.HeaderLine, got, err, want)
					}
				}
			}
		}
	}
}

func TestHeaderIsNotMistakenForTitle(t *testing.T) {
	for name, c := range map[string]struct{ text, key, wantPrefix string }{
		"one column with semicolons": {"tags\na;b\nc;d\n", "", `{"tags":"a;b"}|{"tags":"c;d"}|notice: line 1 is read as the header; if it is a title, use --header-line 2`},
		"one column with the key":    {"tags\na;b\nc;1\n", "tags", `{"tags":"a;b"} key=a;b`},
		"one column of names":        {"name\nDoe, Jane\nRoe, Jim\n", "", "line 2: column 2 has a value"},
		"one column with a null":     {"name\nAnn\n\nBob\nCy\n", "", `{"name":"Ann"}`},
		"one column, quoted":         {"name\n\n\"a,b\"\n\"c,1\"\n", "", `{"name":"a,b"}`},
		"late bad rows":              {"name\nAnn\na,b\nc,d\n", "", `{"name":"Ann"}`},
		"a stray note":               {"name,\nAnn,\nBob,new\nCy,\n", "", `{"name":"Ann"}`},
		"an unnamed index":           {",name\na,Ann\nb,Bob\n", "", `{"":"a","name":"Ann"}`},
		"a missing name":             {"a,b\nx,y,z\n1,2,3\n", "", "line 2: column 3 has a value"},
		"a missing name of numbers":  {"a,\n1,2\n3,4\n", "", "line 2: column 2 has a value"},
		"a gap below the header":     {"a,b\n\nx,y\n1,2\n", "", `{"a":"x","b":"y"}`},
		"another delimiter in cells": {"a,b\nx,y;z\nx,y;1\n", "", `{"a":"x","b":"y;z"}`},
	} {
		if got := decoded(t, filesOf(c.text), input.Options{Format: input.CSV, Key: c.key}); !strings.HasPrefix(got, c.wantPrefix) {
			t.Errorf("%s: got %s, want prefix %s", name, got, c.wantPrefix)
		}
	}
}
