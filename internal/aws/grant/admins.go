package grant

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Everyone is the admin that stands for every caller that IAM admits.
const Everyone = "*"

// Admins are callers that need no grant, at the function URL or for a forward. The zero value includes nobody.
type Admins struct {
	everyone bool
	// identities are results of identity, and may have wildcards.
	identities []string
}

// ParseAdmins parses a comma-separated list of entries (see ValidateAdmin). If some are invalid, it returns the valid
// ones together with an error.
func ParseAdmins(list string) (admins Admins, err error) {
	for _, entry := range splitAdmins(list) {
		if invalid := ValidateAdmin(entry); invalid != nil {
			err = errors.Join(err, invalid)
		} else if entry == Everyone {
			admins.everyone = true
		} else {
			admins.identities = append(admins.identities, identity(entry))
		}
	}
	return admins, err
}

// splitAdmins splits a list at the commas that start an entry. The name of a role or user may contain commas too, and
// its first part may be the name of another role.
func splitAdmins(list string) (entries []string) {
	for part := range strings.SplitSeq(list, ",") {
		part = strings.TrimSpace(part)
		switch {
		case part == "":
		case len(entries) == 0 || strings.HasPrefix(part, "arn:"):
			entries = append(entries, part)
		default:
			entries[len(entries)-1] += "," + part
		}
	}
	return entries
}

// ValidateAdmin accepts Everyone, and the ARN of a role, a user or an account's root user. The name of a role or user
// may contain the wildcards * and ?. Its path is ignored, because the ARN of a role's session does not include it.
func ValidateAdmin(entry string) error {
	if entry == Everyone {
		return nil
	}
	invalid := fmt.Errorf("%q is not the ARN of a role or user, such as arn:aws:iam::111122223333:role/NAME", entry)
	fields := strings.SplitN(entry, ":", 6)
	if len(fields) < 6 || fields[0] != "arn" || fields[2] != "iam" || len(fields[4]) != 12 || strings.Trim(fields[4], "0123456789") != "" {
		return invalid
	}
	parts := strings.Split(fields[5], "/")
	switch name := parts[len(parts)-1]; {
	case fields[5] == "root":
		return nil
	case len(parts) < 2 || parts[0] != "role" && parts[0] != "user" || name == "" || strings.ContainsAny(name, `[\ `):
		return invalid
	case len(parts) > 2 && strings.Trim(name, "*?") == "":
		return fmt.Errorf("%q would match every %s of the account, because paths are ignored; give a part of the name", entry, parts[0])
	}
	return nil
}

// Include reports whether the caller is an admin. caller is the ARN that Lambda reports, or empty.
func (a Admins) Include(caller string) bool {
	id := identity(caller)
	return a.everyone || slices.ContainsFunc(a.identities, func(pattern string) bool { return matchNarrow(pattern, id) })
}
