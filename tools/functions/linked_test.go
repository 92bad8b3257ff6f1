package main

import (
	"bytes"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const project = "github.com/spillway-mq/spillway/"

// importedBy says exactly which functions import a package, directly or not. A key that ends in a slash also covers the
// packages below it, and the longest key applies. No function may import a package without a key, which excludes the
// console, the servers, PostgreSQL, the embedded stores, the cluster jobs and the peer transport.
func importedBy() map[string]string {
	const all, none = "compactor consume leader produce provider sqs", ""
	rules := map[string]string{}
	add := func(functions, parent, names string) {
		for name := range strings.FieldsSeq(names) {
			rules[parent+name] = functions
		}
	}
	// Package host builds a whole system and contains the native API. See TestLinkedCode_Slow for what remains of them.
	add(all, "", "functions/internal/host internal/system internal/lib/ pkg/queue pkg/batch pkg/httpapi/ docs")
	add(all, "internal/", "core/ admin/ features/ monitor/diagnose monitor/overview")
	add(all, "internal/aws/", "cloud emf event grant invoke lambdacpu partition preset secret transient")
	add(all, "internal/background/", "compact fsck maintenance scale")
	add(all, "internal/store/", "blob blob/s3blob meta meta/driver meta/dynamometa meta/record")
	add(all, "internal/store/", "bucketowner copyhold cursorgroup damage diskspace lease meter primary storeformat")
	add(all, "internal/transport/", "forwarded rest sqsmsg sqsqueue strictjson")
	add(none, "internal/features/", "outbox")

	add("consume produce sqs", "", "functions/internal/extension")
	add("consume provider sqs", "functions/internal/", "targethost")
	add("consume provider sqs", "internal/transport/", "target snsfilter snsmsg")
	add("sqs", "functions/internal/", "sqshost")
	add("sqs", "internal/transport/", "accessaudit")
	add("consume leader sqs", "", "functions/internal/keyhost internal/transport/sqsauth")
	add("consume leader provider sqs", "internal/transport/", "awsapi")
	add("provider sqs", "internal/transport/", "snsapi sqsapi stsapi")
	// The code of the configuration file, which calls the API in-process, first on a copy of the records in memory.
	add("provider", "", "functions/internal/provider/ internal/config/ internal/server/dryrun pkg/client/")
	add("provider", "internal/store/", "blob/memblob meta/memmeta meta/overlaymeta")
	add("provider", "", "github.com/spf13/pflag go.yaml.in/yaml/ golang.org/x/text/")
	add("produce", "", "functions/internal/sqssource internal/transport/sqsimport")
	add("compactor", "internal/lib/", "parquet")

	add(all, "github.com/", "aws/aws-lambda-go/ aws/aws-sdk-go-v2/ aws/smithy-go/ awslabs/aws-lambda-go-api-proxy/")
	add(all, "github.com/", "cespare/xxhash/ hashicorp/golang-lru/ klauspost/compress/ netresearch/go-cron/")
	add(all, "golang.org/x/", "sync/")
	add(none, "github.com/aws/aws-sdk-go-v2/", "config/") // the credential chain
	// The Parquet writer and its dependencies.
	add("compactor", "github.com/", "andybalholm/brotli/ google/uuid/ parquet-go/ pierrec/lz4/ twpayne/go-geom/")
	add("compactor", "", "golang.org/x/sys/ google.golang.org/protobuf/")
	return rules
}

// Each package adds to the size and the cold start of a function. Its variables are initialized even if nothing calls it.
func TestLinkedPackages(t *testing.T) {
	const format = `{{if eq .Name "main"}}{{.ImportPath}} {{join .Deps " "}}{{end}}`
	rules := importedBy()
	found := map[string][]string{} // the functions, by the key of their rule
	for line := range strings.Lines(goForLambda(t, "list", "-tags", tags, "-f", format, "../../functions/...")) {
		packages := strings.Fields(line)
		function := path.Base(packages[0])
		dependOnSource(t, packages)
		for _, pkg := range packages[1:] {
			if domain, _, _ := strings.Cut(pkg, "/"); !strings.Contains(domain, ".") && pkg != "net/http/pprof" {
				continue // the standard library, except for the profiling endpoints
			}
			key := longestKey(rules, strings.TrimPrefix(pkg, project))
			found[key] = append(found[key], function)
			if !slices.Contains(strings.Fields(rules[key]), function) {
				t.Errorf("%s imports %s: remove the import, or add it to importedBy if the function uses it", function, pkg)
			}
		}
	}
	for key, functions := range rules {
		for function := range strings.FieldsSeq(functions) {
			if !slices.Contains(found[key], function) {
				t.Errorf("%s no longer imports %s: remove it from importedBy", function, key)
			}
		}
	}
}

// dependOnSource reads the directories of the project's packages, so that a change in one invalidates the cached result
// of the test. `go test` does not see what a subprocess reads.
func dependOnSource(t *testing.T, packages []string) {
	t.Helper()
	for _, pkg := range packages {
		if dir, own := strings.CutPrefix(pkg, project); own {
			if _, err := os.ReadDir(filepath.Join("..", "..", dir)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func longestKey(rules map[string]string, pkg string) string {
	if _, ok := rules[pkg]; ok {
		return pkg
	}
	for dir := pkg; dir != "."; dir = path.Dir(dir) {
		if _, ok := rules[dir+"/"]; ok {
			return dir + "/"
		}
	}
	return ""
}

// Every function imports all services through system.New, and relies on the linker to drop the methods that it never
// calls. A method value in shared wiring, or a library that looks up methods by reflection, would keep them.
func TestLinkedCode_Slow(t *testing.T) {
	dir := t.TempDir()
	goForLambda(t, "build", "-tags", tags, "-ldflags", "-s -w", "-o", dir, "../../functions/...")
	linkedBy := map[string][]string{
		"transport/rest.New":                       {"consume", "leader", "produce", "provider"},
		"core/consume.(*Service).Ack":              {"consume", "leader", "produce", "provider", "sqs"},
		"features/trigger.(*Service).Dispatch":     {"consume"},
		"features/redrive.(*Service).Run":          {"leader"},
		"features/schedule.(*Service).Tick":        {"leader"},
		"background/scale.(*Service).RunUntilDone": {"leader"},
		"background/compact.(*Service).Run":        {"compactor"},
		"background/fsck.Check":                    nil,
	}
	for _, function := range []string{"compactor", "consume", "leader", "produce", "provider", "sqs"} {
		binary, err := os.ReadFile(filepath.Join(dir, function))
		if err != nil {
			t.Fatal(err)
		}
		for symbol, functions := range linkedBy {
			// Even a stripped binary has the names of its functions, for stack traces.
			got := bytes.Contains(binary, []byte(project+"internal/"+symbol+"\x00"))
			if want := slices.Contains(functions, function); got != want {
				t.Errorf("%s links %s: got %t, want %t", function, symbol, got, want)
			}
		}
	}
}

// goForLambda runs the go command with Lambda as its target, and returns its output.
func goForLambda(t *testing.T, args ...string) string {
	t.Helper()
	var problem strings.Builder
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Env = append(os.Environ(), "GOOS=linux", "CGO_ENABLED=0")
	cmd.Stderr = &problem
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %s: %v\n%s", args[0], err, &problem)
	}
	return string(out)
}
