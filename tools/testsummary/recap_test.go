package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRecapNamesEveryFailureAndShortensTheOutput(t *testing.T) {
	var stream strings.Builder
	stream.WriteString(`{"Action":"pass","Package":"p","Test":"TestGood"}` + "\n")
	for _, test := range []string{"TestA", "TestB", "TestC", "TestD"} {
		for i := range 20 {
			fmt.Fprintf(&stream, `{"Action":"output","Package":"p","Test":%q,"Output":"%s line %d.\n"}`+"\n", test, test, i)
		}
		fmt.Fprintf(&stream, `{"Action":"output","Package":"p","Test":%q,"Output":"  time=now level=INFO msg=sealed\n"}`+"\n", test)
		fmt.Fprintf(&stream, `{"Action":"fail","Package":"p","Test":%q}`+"\n", test)
	}
	file := filepath.Join(t.TempDir(), "test.json")
	if err := os.WriteFile(file, []byte(stream.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := printRecap(&out, []string{file}); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]bool{
		"failed: p TestA\n": true, "TestA line 7.": false, "TestA line 8.": true, "TestC line 19.": true,
		"failed: p TestD\n": true, "TestD line": false, "TestGood": false, "sealed": false,
	} {
		if strings.Contains(out.String(), text) != want {
			t.Errorf("contains %q: got %v, want %v, in:\n%s", text, !want, want, &out)
		}
	}
}
