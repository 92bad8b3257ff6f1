package invoke

import "testing"

func TestStackTraceOfEachRuntime(t *testing.T) {
	for name, tc := range map[string]struct{ body, want string }{
		"Python":   {`{"errorMessage":"no","stackTrace":["  File a\n    f()\n","  File b\n"]}`, "no\n  File a\n    f()\n  File b"},
		"Node.js":  {`{"errorMessage":"no","trace":["Error: no","    at f"]}`, "Error: no\n    at f"},
		"Go":       {`{"errorMessage":"no","stackTrace":[{"path":"main.go","line":7,"label":"f"}]}`, "no\nf\n\tmain.go:7"},
		"custom":   {`{"stackTrace":7,"errorMessage":"no"}`, "no"},
		"not JSON": {`<html>`, ""},
	} {
		if got := stackTraceOf([]byte(tc.body)); got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
