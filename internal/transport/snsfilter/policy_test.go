package snsfilter

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// The bodies of a case are separated by spaces.
var bodyCases = []struct{ name, policy, accepted, rejected string }{
	{"exact", `{"a":["x","y"]}`, `{"a":"y"} {"a":["z",["x"]]} {"a":"x","b":1e999}`, `{"a":"X"} {"b":"x"} {"a":{"b":"x"}} {"a":[]} x [{"a":"x"}] {"a":"x"`},
	{"number", `{"a":[300]}`, `{"a":3e2} {"a":300.0}`, `{"a":"300"}`},
	{"null and booleans", `{"a":[null,true]}`, `{"a":null} {"a":true}`, `{"a":"true"} {"a":false} {"b":1}`},
	{"all keys", `{"a":[1],"ab":[2]}`, `{"a":1,"ab":2}`, `{"a":1} {"a":[1,2]}`},
	{"range", `{"a":[{"numeric":[">",0,"<=",5]}]}`, `{"a":5} {"a":0.00001}`, `{"a":0} {"a":5.1} {"a":"3"}`},
	{"comparisons", `{"a":[{"numeric":["<",0]},{"numeric":["=",2]},{"numeric":[">=",4]}]}`, `{"a":-1} {"a":2} {"a":4}`, `{"a":0} {"a":3}`},
	{"prefix and suffix", `{"a":[{"prefix":"1"},{"suffix":"z"}]}`, `{"a":"12"} {"a":"yz"}`, `{"a":12} {"a":"z1"}`},
	{"ignore case", `{"a":[{"equals-ignore-case":"Éa"}]}`, `{"a":"éA"}`, `{"a":"éAb"}`},
	{"wildcard", `{"a":[{"wildcard":"a*b*ba"},{"wildcard":"\\*"}]}`, `{"a":"abba"} {"a":"a-b-ba"} {"a":"*"}`, `{"a":"aba"} {"a":"xabba"} {"a":"abbax"}`},
	{"cidr", `{"a":[{"cidr":"192.0.2.0/25"},{"cidr":"2001:db8::/32"}]}`, `{"a":"192.0.2.127"} {"a":"2001:db8::1"}`, `{"a":"192.0.2.128"} {"a":"x"}`},
	{"anything but one", `{"a":[{"anything-but":"x"}]}`, `{"a":"y"} {"a":["x","y"]} {"a":1}`, `{"a":"x"} {"b":1}`},
	{"anything but a list", `{"a":[{"anything-but":[1,2]}]}`, `{"a":3}`, `{"a":[1,2]}`},
	{"anything but a prefix", `{"a":[{"anything-but":{"prefix":"x"}}]}`, `{"a":"yx"}`, `{"a":"xy"}`},
	{"anything but wildcards", `{"a":[{"anything-but":{"wildcard":["x*","*y"]}}]}`, `{"a":"yx"}`, `{"a":"xz"} {"a":"zy"}`},
	{"exists", `{"a":[{"exists":true}]}`, `{"a":0} {"a":false}`, `{"a":null} {"a":""} {"a":{"b":1}} {"b":1}`},
	{"absent or equal", `{"a":{"b":[{"exists":false},2]}}`, `{"c":1} {"a":[]} {"a":{"b":2}}`, `{"a":{"b":1}} {}`},
	{"or", `{"a":[1],"$or":[{"b":[1]},{"c":{"$or":[{"d":[1]},{"e":[1]}]}}]}`, `{"a":1,"b":1} {"a":1,"c":{"e":1}}`, `{"b":1} {"a":1,"e":1}`},
	{"or as a key", `{"$or":[{"prefix":"x"},{"prefix":"y"}]}`, `{"$or":"yz"}`, `{"prefix":"x"}`},
	{"dots", `{"a.b":{"c":[1]}}`, `{"a":{"b":{"c":1}}} {"a":2,"a.b.c":1}`, `{"a":{"c":1}}`},
	{"same element", `{"r":{"a":[1],"b":[2]}}`, `{"r":[{"a":0},{"a":1,"b":[2]}]}`, `{"r":[{"a":1},{"b":2}]}`},
	{"five keys", `{"a":[1],"b":[1],"c":[1],"d":[1],"e":[1]}`, `{"a":1,"b":1,"c":1,"d":1,"e":1}`, `{"a":1,"b":1,"c":1,"d":1}`},
}

func mustParse(t *testing.T, policy, scope string) *Policy {
	t.Helper()
	p, err := Parse(policy, scope)
	if err != nil {
		t.Fatalf("%.80s: %v", policy, err)
	}
	return p
}

func array(element string, n int) string {
	return "[" + strings.Repeat(element+",", n-1) + element + "]"
}

func TestMatchBody(t *testing.T) {
	for _, c := range bodyCases {
		t.Run(c.name, func(t *testing.T) {
			p := mustParse(t, c.policy, ScopeBody)
			for want, bodies := range map[bool]string{true: c.accepted, false: c.rejected} {
				for body := range strings.FieldsSeq(bodies) {
					if accepts(p, nil, []byte(body)) != want {
						t.Errorf("%s: want %v", body, want)
					}
				}
			}
		})
	}
}

func TestMatchAttributes(t *testing.T) {
	for _, c := range []struct {
		operator, dataType, value string
		want                      bool
	}{
		{`"5"`, "String", "5", true},
		{`5`, "String", "5", false},
		{`5`, "Number.java.lang.Integer", "5.0", true},
		{`"5"`, "Binary", "5", false},
		{`{"exists":false}`, "Binary", "5", true},
		{`5`, "String.Array", `["x",5]`, true},
		{`null`, "String.Array", `[true,null]`, true},
		{`"x"`, "String", `["x"]`, false},
	} {
		p := mustParse(t, `{"a.b":[`+c.operator+`]}`, "")
		if accepts(p, []sqsmsg.Attribute{{Name: "a.b", Type: c.dataType, Value: []byte(c.value)}}, nil) != c.want {
			t.Errorf("wrong result for %+v", c)
		}
		if accepts(p, nil, []byte(`{"a.b":5}`)) {
			t.Errorf("%s matches a message without attributes", c.operator)
		}
	}
}

func TestEmptyPolicyMatchesEverything(t *testing.T) {
	for _, policy := range []string{"", " { } "} {
		if p := mustParse(t, policy, ""); p != nil {
			t.Errorf("%q filters messages", policy)
		}
	}
}

func TestInvalidPolicies(t *testing.T) {
	const tooComplex = "Filter policy is too complex"
	for _, c := range []struct{ policy, want string }{
		{`{`, `failed to parse JSON.`},
		{`[]`, `Filter is not an object`},
		{`{"a":1}`, `"a" must be an object or an array`},
		{`{"a":[]}`, `Empty arrays are not allowed`},
		{`{"a":{}}`, `Empty objects are not allowed`},
		{`{"a":[1],"b":[1],"c":[1],"d":[1],"e":[1],"f":[1]}`, `Filter policy can not have more than 5 keys`},
		{`{"$or":[{"a":[1]}]}`, `Unrecognized match type a`},
		{`{"a":[[1]]}`, `Match value must be String, number, true, false, or null`},
		{`{"a":[{"prefix":"a","suffix":"b"}]}`, `Only one key allowed in match expression`},
		{`{"a":[{"suffix":1}]}`, `suffix match pattern must be a string`},
		{`{"a":[{"exists":"no"}]}`, `exists match pattern must be either true or false.`},
		{`{"a":[{"anything-but":{"exists":true}}]}`, `Unsupported anything-but pattern: exists`},
		{`{"a":[{"anything-but":[{}]}]}`, `Inside anything but list, start|null|boolean is not supported.`},
		{`{"a":[{"numeric":[]}]}`, `Invalid member in numeric match: ]`},
		{`{"a":[{"numeric":["!",1]}]}`, `Unrecognized numeric range operator: !`},
		{`{"a":[{"numeric":["="]}]}`, `Value of equals must be numeric`},
		{`{"a":[{"numeric":["<",1,">",0]}]}`, `Too many elements in numeric expression`},
		{`{"a":[{"numeric":[">",1,2]}]}`, `Bad value in numeric range: 2`},
		{`{"a":[{"numeric":[">",1,">",2]}]}`, `Bad numeric range operator: >`},
		{`{"a":[{"numeric":[">",1,"<",1]}]}`, `Bottom must be less than top`},
		{`{"a":[{"numeric":[">",1,"<",2,3]}]}`, `Too many terms in numeric range expression`},
		{`{"a":[{"cidr":"x"}]}`, `Malformed CIDR, one '/' required`},
		{`{"a":[{"cidr":"x/8"}]}`, `Nonstandard IP address: x`},
		{`{"a":[{"wildcard":"a**"}]}`, `Consecutive wildcard characters at pos 2`},
		{`{"a":[{"wildcard":"*a*a*a*"}]}`, `A wildcard pattern can not have more than 3 wildcards`},
		{`{"a":{"b":` + array("1", 76) + `}}`, tooComplex},
		{`{"a":[1,2],"$or":` + array(`{"b":[1]}`, 76) + `}`, tooComplex},
		{`{"a":` + array(`{"wildcard":"a*"}`, 11) + `}`, tooComplex},
		{`{"a":[{"anything-but":{"prefix":` + array(`"a"`, 151) + `}}]}`, tooComplex},
		{strings.Repeat(`{"a":`, 9000) + "[1]" + strings.Repeat("}", 9000), tooComplex},
		{array("1", maxBytes), "Filter policy can not be larger than 256 KB"},
	} {
		if _, err := Parse(c.policy, ScopeBody); err == nil || err.Error() != "FilterPolicy: "+c.want {
			t.Errorf("%.80s: got %v, want %s", c.policy, err, c.want)
		}
	}
	for scope, want := range map[string]string{"": "does not support nested", "body": "Invalid value [body]"} {
		if _, err := Parse(`{"a":{"b":[1]}}`, scope); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("scope %q: got %v, want %s", scope, err, want)
		}
	}
}

// The body has 10^20 combinations of elements, and the policy is at the limit.
func TestArraysAreNotMultiplied(t *testing.T) {
	p := mustParse(t, `{"a":[1],"b":[1],"c":[1],"d":[1],"$or":`+array(`{"e":[2]}`, 150)+`}`, ScopeBody)
	body := strings.ReplaceAll(`{"a":X,"b":X,"c":X,"d":X,"e":X}`, "X", array("1", 10000))
	if accepts(p, nil, []byte(body)) {
		t.Error("the body matches although e is never 2")
	}
}

func FuzzPolicy(f *testing.F) {
	for _, c := range bodyCases {
		f.Add(c.policy, strings.Fields(c.accepted)[0])
	}
	f.Fuzz(func(t *testing.T, policy, body string) {
		p, _ := Parse(policy, ScopeBody)
		if p == nil {
			return
		}
		if len(p.alternatives) > maxCombinations {
			t.Fatalf("%d alternatives", len(p.alternatives))
		}
		matches := accepts(p, nil, []byte(body))
		nested, err := Parse(`{"r":`+policy+`}`, ScopeBody)
		// The length keeps the nested body below the JSON decoder's limit on depth.
		if err == nil && matches && len(body) < 10000 && !accepts(nested, nil, []byte(`{"r":[{},`+body+`]}`)) {
			t.Error("the body no longer matches as an element of an array")
		}
	})
}

func accepts(p *Policy, attributes []sqsmsg.Attribute, body []byte) bool {
	return p == nil || p.Match(p.FieldsOf(attributes, body))
}

func TestOperatorWithoutItsListIsNotReportedAsNesting(t *testing.T) {
	for policy, want := range map[string]string{
		`{"a":{"prefix":"x"}}`:                  `FilterPolicy: "prefix" must be an object or an array`,
		`{"a":{"exists":true}}`:                 `FilterPolicy: "exists" must be an object or an array`,
		`{"a":{"anything-but":{"prefix":"x"}}}`: `FilterPolicy: "prefix" must be an object or an array`,
		`{"$or":[{"a":[1]},{"b":{"cidr":""}}]}`: `FilterPolicy: "cidr" must be an object or an array`,
		`{"a":{"b":{"c":["x"]}}}`:               string(errNested),
	} {
		if _, err := Parse(policy, ScopeAttributes); err == nil || err.Error() != want {
			t.Errorf("%s: got %v, want %s", policy, err, want)
		}
	}
}
