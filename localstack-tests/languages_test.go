//go:build localstack

package localstack

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// compareLanguages synthesizes the two apps in apps/ from the packages of a release, and expects the same resources.
// project is a folder in which the npm packages are installed.
func (w *deployer) compareLanguages(t *testing.T, release, project string) {
	w.shell(t, project, `cp "$1"/shop.* .
		python3 -m venv venv
		env -u PIP_CONSTRAINT venv/bin/pip install --quiet --no-compile --constraint "$1"/constraints.txt "$2"/spillway_cdk*.whl
		npx --no -- cdk synth --quiet --no-notices --no-version-reporting --build true -c "$3" --app 'node shop.ts' --output typescript
		npx --no -- cdk synth --quiet --no-notices --no-version-reporting --build true -c "$3" --app 'venv/bin/python shop.py' --output python`,
		filepath.Join(w.root, "localstack-tests", "apps"), release, "arch="+runtime.GOARCH)

	for stack, expected := range map[string][]string{
		"Shop":    {"max-in-flight-per-key", "job-timeout", "/v1/topics/orders/uploads", "/v1/topics/receipts/results/", "https://shop.example.com"},
		"Billing": {"Shop-ProviderArn", "existing", "billing", "GET/v1/topics/orders/messages", "/grants/"},
	} {
		text, python := readResources(t, filepath.Join(project, "python", stack+".template.json"))
		_, typescript := readResources(t, filepath.Join(project, "typescript", stack+".template.json"))
		for _, part := range expected {
			if !strings.Contains(text, part) {
				t.Errorf("Python's template of %s lacks %s", stack, part)
			}
		}
		if got, want := slices.Sorted(maps.Keys(python)), slices.Sorted(maps.Keys(typescript)); !slices.Equal(got, want) {
			t.Fatalf("%s has the resources %v in Python, and %v in TypeScript", stack, got, want)
		}
		for id, want := range typescript {
			if !reflect.DeepEqual(python[id], want) {
				t.Errorf("%s of %s is\n%v in Python, and\n%v in TypeScript", id, stack, python[id], want)
			}
		}
	}
}

func readResources(t *testing.T, file string) (text string, resources object) {
	t.Helper()
	data, err := os.ReadFile(file)
	done[any](t)(nil, err)
	var template struct{ Resources object }
	done[any](t)(nil, json.Unmarshal(data, &template))
	return string(data), template.Resources
}
