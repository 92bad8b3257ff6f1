//go:build clients

package clients

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestTypeScriptSchemas_Smoke checks each object type in the SDK's schemas.ts against the schema of the same name in openapi.yaml: the names
// of its fields, whether they are optional, and their types. The compiler's errors name the fields that differ.
func TestTypeScriptSchemas_Smoke(t *testing.T) {
	t.Parallel()
	_, _, node := installed(t)
	const source = "../../../sdk/typescript/src"
	text, err := os.ReadFile(source + "/schemas.ts")
	must(t, err)
	types := regexp.MustCompile(`(?m)^export (?:type|interface) (\w+)`).FindAllStringSubmatch(string(text), -1)
	if len(types) == 0 {
		t.Fatal("schemas.ts exports no types")
	}
	var check strings.Builder
	check.WriteString("import type { Differences } from './compare.js';\nimport type * as sdk from './schemas.js';\n")
	check.WriteString("type None<T extends never> = T;\n")
	for _, match := range types {
		if name := match[1]; name != "Position" { // a union has no fields; it is compared as the type of SubscriptionConfig.start
			fmt.Fprintf(&check, "export type %[1]s = None<Differences<'%[1]s', sdk.%[1]s>>;\n", name)
		}
	}

	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS(source)))
	must(t, os.CopyFS(dir, os.DirFS("schemas")))
	write(t, dir+"/check.ts", check.String())
	// Without the flag, the generator makes a field required if it has a default.
	run(t, dir, []string{
		node + "/.bin/openapi-typescript", absolute(t, "../../../docs/openapi.yaml"), "--default-non-nullable=false", "--output", "openapi.d.ts",
	})
	run(t, dir, append([]string{node + "/.bin/tsc"}, strings.Fields("--strict --noEmit --noErrorTruncation --module nodenext check.ts")...))
}
