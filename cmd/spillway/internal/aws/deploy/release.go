// Package deploy puts a release of Spillway onto AWS as a CloudFormation stack, and removes it.
//
// Vocabulary: a release is what `make release` packs: a template, and archives of the functions that are named by their content.
// Settings are the template's parameters; the stack tells them in its output Settings, in the form of `make deploy`, so that
// either way of deploying keeps what the other one set. The store is the bucket and table with the messages.
//
// Invariants: a store that serves an API is replaced only on demand, by its name. Whatever stopped an earlier attempt, the same
// command goes on from there.
//
// Non-goals: settings that the template does not have as parameters; those need the CDK.
package deploy

import (
	"archive/zip"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Release is what can be deployed.
type Release struct {
	files fs.FS
	close func() error

	Parameters map[string]struct {
		Type        string
		Default     any
		Description string
	}
	Mappings struct{ Archives map[string]map[string]string }
	Outputs  struct{ Version struct{ Value any } }
}

const templateName = "template.json"

// Open reads a release: spillway-aws.zip, or a folder with what it holds.
func Open(path string) (*Release, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	r := &Release{files: os.DirFS(path), close: func() error { return nil }}
	if !info.IsDir() {
		archive, err := zip.OpenReader(path)
		if err != nil {
			return nil, fmt.Errorf("%s: not a release: %w", path, err)
		}
		r.files, r.close = archive, archive.Close
	}
	template, err := fs.ReadFile(r.files, templateName)
	if err == nil {
		err = json.Unmarshal(template, r)
	}
	if err == nil && len(r.Mappings.Archives) == 0 {
		err = fmt.Errorf("%s names no archives", templateName)
	}
	if err != nil {
		_ = r.close()
		return nil, fmt.Errorf("%s: not a release: %w", path, err)
	}
	return r, nil
}

// Close closes the release's file.
func (r *Release) Close() error { return r.close() }

// codeBucket is the parameter that names the bucket with the archives.
const codeBucket = "codeBucket"

// fill gives each parameter its value: the setting, or else the default.
func (r *Release) fill(settings map[string]string) (list []types.Parameter, err error) {
	unknown := slices.DeleteFunc(slices.Sorted(maps.Keys(settings)), func(name string) bool {
		_, ok := r.Parameters[name]
		return ok || name+"="+settings[name] == "data=keep" // which a release always does
	})
	if len(unknown) > 0 {
		return nil, queue.Invalid(strings.Join(unknown, ", "), nil, "this release has only the settings %s; make deploy keeps others, and --set %s= gives them up",
			strings.Join(r.settings(), ", "), strings.Join(unknown, "= --set "))
	}
	for _, name := range r.settings() {
		p := r.Parameters[name]
		value := settings[name]
		if value == "" {
			value = fmt.Sprint(p.Default)
		}
		if p.Type == "Number" {
			// 15m, as `make deploy` has it.
			if d, err := time.ParseDuration(value); err == nil {
				value = strconv.FormatFloat(d.Seconds(), 'f', -1, 64)
			}
		}
		list = append(list, types.Parameter{ParameterKey: &name, ParameterValue: &value})
	}
	return list, nil
}

// settings lists what can be set, in alphabetical order.
func (r *Release) settings() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Parameters)), func(name string) bool { return name == codeBucket })
}
