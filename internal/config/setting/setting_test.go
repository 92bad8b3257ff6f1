package setting

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"golang.org/x/text/encoding/unicode"
)

// outcome returns the flags that a file sets, or its error.
func outcome(text string) (got string) {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.Int("count", 0, "")
	fs.String("data", "", "`folder`")
	fs.String("text", "", "")
	fs.StringArray("label", nil, "")
	e, err := parse("etc/f", []byte(text))
	if err == nil {
		_, err = Sources{}.FromFile(fs, e, "more")
	}
	if err != nil {
		return err.Error()
	}
	fs.Visit(func(f *pflag.Flag) { got += fmt.Sprintf("%s=%s;", f.Name, filepath.ToSlash(f.Value.String())) })
	return got + "ok"
}

var files = map[string]struct{ text, want string }{
	"empty":          {"# nothing\n", "ok"},
	"as written":     {"text: 1.10\nlabel: [no, größe]\n", "label=[no,größe];text=1.10;ok"},
	"list and pairs": {"text: [1s, 5m]\nlabel:\n  a: b\n", "label=[a=b];text=1s,5m;ok"},
	"relative path":  {"data: d\n", "data=etc/d;ok"},
	"merged":         {"more: &m {count: 1, text: a}\n<<: *m\ncount: 2\n", "count=2;text=a;ok"},
	"unknown":        {"count: 1\ntoken: s3cret\n", "etc/f:2: token: unknown setting; here you can set more, count"},
	"bad value":      {"\ncount: many\n", `etc/f:2: count: "many" is not a whole number`},
	"no value":       {"data:\n", "etc/f:1: data: has no value"},
	"nested":         {"data:\n  a: b\n", "etc/f:1: data: must be a single value"},
	"no mapping":     {"more: s3cret\n", "etc/f:1: more: must have entries"},
	"a token file":   {"s3cret\n", "etc/f:1: the file: must have entries"},
	"twice":          {"count: 1\n\ncount: 2\n", `etc/f:3: mapping key "count" already defined at line 1`},
	"tab":            {"more:\n\ta: b\n", "etc/f:2: is indented with a tab"},
	"home":           {"data: ~/d\n", "etc/f:1: data: ~ and ${NAME} are not expanded"},
	"variable":       {"data: /a/${B}\n", "etc/f:1: data: ~ and ${NAME} are not expanded"},
	"empty path":     {"data: ''\n", "etc/f:1: data: is empty"},
	"open quote":     {"count: 1\ntext: 'a\n\n", "etc/f:4: found unexpected end of stream, while scanning a quoted scalar from line 2"},
	"two documents":  {"count: 1\n---\ntext: a\n", "etc/f:2: a second YAML document"},
	"endless":        {"&a\n<<: *a\n", "etc/f:"},
}

func TestFiles(t *testing.T) {
	for name, c := range files {
		crlf := strings.ReplaceAll(c.text, "\n", "\r\n")
		little, _ := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(crlf)
		big, _ := unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String(c.text)
		for saved, text := range map[string]string{"plain": c.text, "BOM and CRLF": "\ufeff" + crlf, "UTF-16LE": little, "UTF-16BE": big} {
			if got := outcome(text); !strings.HasPrefix(got, c.want) || strings.Contains(got, "s3cret") {
				t.Errorf("%s, %s: got %q, want the prefix %q and no secret", name, saved, got, c.want)
			}
		}
	}
	if got := outcome("count: 1\n# gr\xf6\xdfe\n"); !strings.HasPrefix(got, "etc/f:2: ") || !strings.HasSuffix(got, "as UTF-8") {
		t.Errorf("Latin-1: got %q, want an error at line 2 that asks for UTF-8", got)
	}
}

func FuzzFile(f *testing.F) {
	for _, c := range files {
		f.Add(c.text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got := outcome(text); !strings.HasSuffix(got, "ok") && !strings.HasPrefix(got, "etc/f:") {
			t.Error(got)
		}
	})
}

func TestTextConvertsYAMLSpellingsToJSON(t *testing.T) {
	e, err := parse("f", []byte(`a: [True, FALSE, true, "True", no, Null, ~, 1.5, 2012-10-17]`))
	if err != nil {
		t.Fatal(err)
	}
	const want = `{"a":[true,false,true,"True","no",null,null,1.5,"2012-10-17"]}`
	if got, err := e.Text(); got != want || err != nil {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}
