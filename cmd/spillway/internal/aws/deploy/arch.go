package deploy

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// archSetting selects the architecture of the functions.
	archSetting = "arch"
	// defaultArch is the architecture of a stack that has no such setting. A release for a single architecture has that
	// one as its default instead, so that a new stack needs no setting.
	defaultArch = "arm64"
)

// checkArch rejects an architecture for which the release has no functions.
func (r *Release) checkArch(arch string) error {
	if _, ok := r.Mappings.Archives[arch]; ok {
		return nil
	}
	return queue.Invalid(archSetting, nil, "this release has functions only for %s, not for %q", r.architectures(), arch)
}

// checkArchKept rejects an update that would change the architecture of a stack although the user did not set it.
func (r *Release) checkArchKept(o Options, current map[string]string) error {
	arch := cmp.Or(current[archSetting], defaultArch)
	if _, set := o.Set[archSetting]; set || r.checkArch(arch) == nil {
		return nil
	}
	return conflict(o.Stack, "nothing was changed, because the stack's functions run on %[1]s and this release has functions only for %[2]s: "+
		"switch with --set arch=%[2]s, or build a release with make release ARCH=%[1]s", arch, r.architectures())
}

func (r *Release) architectures() string {
	return strings.Join(slices.Sorted(maps.Keys(r.Mappings.Archives)), " and ")
}
