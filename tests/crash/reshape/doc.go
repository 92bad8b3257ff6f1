// Package reshape continuously splits and merges a topic's segments, manually and through the leader, while producers
// and consumers run and the server is killed. It checks the guarantees of docs/guides/scaling.md: no message is lost or
// duplicated, each key stays in order, no request is rejected because of a change, and every change is reported.
package reshape
