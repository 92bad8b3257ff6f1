package queue

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
)

func TestParseKeyRule(t *testing.T) {
	for _, c := range []struct {
		rule string
		ok   bool
	}{
		{"", true},
		{"header:tenant", true},
		{"$.a", true},
		{"$.a.b-c[0].d_1", true},
		{"$[0]", true},
		{"$[0][12]", true},
		{"$.größe", true},
		{"$", false},
		{"a.b", false},
		{"$.", false},
		{"$a", false},
		{"$.a.", false},
		{"$.a[", false},
		{"$.a[-1]", false},
		{"$.a[01]", false},
		{"$.a[x]", false},
		{"$.a[*]", false},
		{"$..a", false},
		{"$.a b", false},
		{"$['a']", false},
		{"$.\xff", false},
		{"header:", false},
		{"header:a\nb", false},
		{"$." + strings.Repeat("a", maxRuleBytes), false},
		{"$" + strings.Repeat(".a", MaxJSONDepth), true},
		{"$" + strings.Repeat(".a", MaxJSONDepth+1), false},
	} {
		_, err := ParseKeyRule("partition_key", c.rule)
		if (err == nil) != c.ok {
			t.Errorf("ParseKeyRule(%q) = %v, want ok %v", c.rule, err, c.ok)
		}
		if err != nil && CodeOf(err) != CodeInvalidArgument {
			t.Errorf("ParseKeyRule(%q): code %s", c.rule, CodeOf(err))
		}
	}
}

func TestPartitionKey(t *testing.T) {
	for _, c := range []struct {
		name, rule, body string
		headers          map[string]string
		want             string
	}{
		{"no rule", "", `{"a":"x"}`, nil, ""},
		{"header", "header:h", "", map[string]string{"h": "v"}, "v"},
		{"header absent", "header:h", "", map[string]string{"H": "v"}, ""},
		{"header empty", "header:h", "", map[string]string{"h": ""}, ""},
		{"not UTF-8", "$.a", "{\"a\":\"\xff\"}", nil, ""},
		{"invalid rule", "nonsense", `{"a":1}`, nil, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, ok := keyBy(c.rule, []byte(c.body), c.headers)
			if string(got) != c.want || ok != (c.want != "") {
				t.Errorf("keyBy(%q) = %q %v, want %q", c.rule, got, ok, c.want)
			}
		})
	}
}

// TestKeyInBody has the cases that the Python and TypeScript SDKs share.
func TestKeyInBody(t *testing.T) {
	var cases []struct{ Name, Rule, Body, Key string }
	data, err := os.ReadFile("../../sdk/testdata/partition-keys.json")
	if err == nil {
		err = json.Unmarshal(data, &cases)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range cases {
		if got, ok := keyBy(c.Rule, []byte(c.Body), nil); string(got) != c.Key || ok != (c.Key != "") {
			t.Errorf("%s: got %q, %v; want %q", c.Name, got, ok, c.Key)
		}
	}
}

func TestKeyDoesNotPointIntoTheBody(t *testing.T) {
	body := []byte(`{"a":"xyz"}`)
	key, _ := keyBy("$.a", body, nil)
	clear(body)
	if string(key) != "xyz" {
		t.Errorf("the key changed with the body: %q", key)
	}
}

func FuzzPartitionKey(f *testing.F) {
	f.Add("$.a.b[1]", []byte(`{"a":{"b":[1,"x"]}}`))
	f.Add("$[0]", []byte(`[{"a":1}]`))
	f.Add("$.a", []byte("{\"\\u0061\":\"\\ud800\"}"))
	f.Fuzz(func(t *testing.T, rule string, body []byte) {
		key, ok := keyBy(rule, body, nil)
		again, _ := keyBy(rule, body, nil)
		if !bytes.Equal(key, again) || ok != (len(key) > 0) || len(key) > MaxKeyBytes {
			t.Errorf("key %q, then %q, ok %v", key, again, ok)
		}
	})
}

// keyBy parses a rule and applies it. An invalid rule yields no key.
func keyBy(rule string, body []byte, headers map[string]string) ([]byte, bool) {
	f, err := ParseKeyRule("partition_key", rule)
	if err != nil {
		return nil, false
	}
	return f.Key(body, headers)
}
