// Package deploy deploys a Spillway release to AWS as a CloudFormation stack, and removes it.
//
// Settings are the template's parameters. The stack reports them in its Settings output in the format of `make deploy`,
// so each way of deploying preserves what the other set. Settings that are not template parameters require the CDK.
//
// The store (the bucket and table with the messages) of a live API is replaced only if the user names it. Rerunning an
// interrupted command resumes it, wherever it stopped.
package deploy

import (
	"archive/zip"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/cloudformation/types"

	"github.com/spillway-mq/spillway/internal/aws/deployed"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Release is the output of `make release`: a template and content-addressed function archives.
type Release struct {
	files fs.FS
	close func() error

	Parameters map[string]Parameter
	Mappings   struct{ Archives map[string]map[string]string }
	Outputs    struct{ Version struct{ Value any } }
}

// Parameter is the declaration of a setting in the template.
type Parameter struct {
	Type        string
	Default     any
	Description string
	// ConstraintDescription, if set, says in words what AllowedValues or AllowedPattern accepts.
	ConstraintDescription string
	AllowedValues         []any
	AllowedPattern        string
}

// accepts checks a value before anything is uploaded. CloudFormation checks the constraints that have no description.
func (p *Parameter) accepts(value string) bool {
	if p.ConstraintDescription == "" {
		return true
	}
	if p.AllowedValues != nil {
		return slices.Contains(p.AllowedValues, any(value))
	}
	matches, err := regexp.MatchString("^(?:"+p.AllowedPattern+")$", value)
	return matches || err != nil // CloudFormation knows more syntax than Go
}

const templateName = "template.json"

// Open reads a release from spillway-aws.zip, or from a directory with the archive's contents.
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
const codeBucket = deployed.CodeBucketParameter

// parameterValues returns the value of each parameter: its setting, or else its default.
func (r *Release) parameterValues(settings map[string]string) (list []types.Parameter, err error) {
	unknown := slices.DeleteFunc(slices.Sorted(maps.Keys(settings)), func(name string) bool {
		_, ok := r.Parameters[name]
		return ok || name+"="+settings[name] == "data=keep" // a release always keeps the data
	})
	if len(unknown) > 0 {
		return nil, queue.Invalid(strings.Join(unknown, ", "), nil, "this release has only the settings %s; make deploy keeps others, and --set %s= discards them",
			strings.Join(r.settings(), ", "), strings.Join(unknown, "= --set "))
	}
	for _, name := range r.settings() {
		p := r.Parameters[name]
		value := settings[name]
		if value == "" {
			value = fmt.Sprint(p.Default)
		}
		if p.Type == "Number" {
			// Accept durations such as 15m, as `make deploy` does.
			if d, err := time.ParseDuration(value); err == nil {
				value = strconv.FormatFloat(d.Seconds(), 'f', -1, 64)
			}
		}
		if name == "corsOrigins" || name == "uploadOrigins" {
			value = strings.ReplaceAll(value, " ", "") // `make deploy` accepts spaces around the commas
		}
		if name == archSetting {
			if err := r.checkArch(value); err != nil {
				return nil, err
			}
		}
		if !p.accepts(value) {
			return nil, queue.Invalid(name, nil, "%s, not %q", p.ConstraintDescription, value)
		}
		list = append(list, types.Parameter{ParameterKey: &name, ParameterValue: &value})
	}
	return list, nil
}

// checkSupportsKeys rejects a release whose functions would have no rights on the KMS keys in settings.
func (r *Release) checkSupportsKeys(stack string, settings map[string]string) error {
	keys := deployed.Keys(settings)
	if _, ok := r.Parameters[deployed.PreviousKeysSetting]; ok || len(keys) == 0 {
		return nil
	}
	return conflict(stack, "nothing was changed, because this release does not support KMS keys, so its functions could not read "+
		"messages that are encrypted with %s: deploy a later release", strings.Join(keys, " or "))
}

// settings returns the names of the release's settings in alphabetical order.
func (r *Release) settings() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.Parameters)), func(name string) bool { return name == codeBucket })
}
