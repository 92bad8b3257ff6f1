package sim

import (
	"bytes"

	"github.com/spillway-mq/spillway/internal/core/ownership"
)

// ownershipMutations returns bugs in the calls between servers.
func ownershipMutations() []Mutation {
	return []Mutation{
		{Name: "a forwarded group is stored twice", Rule: "append once", Often: []string{Ownership, Groups}, Calls: renameForwardingProducers},
	}
}

// renameForwardingProducers makes the owner commit a group under another identity than its sender does after a failed call.
// The producers of clients keep their IDs, because the model would notice that change before any duplicate.
func renameForwardingProducers(method ownership.Method, request []byte) []byte {
	var call struct {
		Requests []struct {
			Producer struct{ ID string }
			Borrowed bool
		}
	}
	if _, err := ownership.Decode(request, &call); err != nil || method != ownership.MethodAppend {
		return request
	}
	for _, b := range call.Requests {
		if id := []byte(b.Producer.ID); b.Borrowed {
			request = bytes.Replace(request, id, append([]byte("X"), id[1:]...), 1)
		}
	}
	return request
}
