// Package fsckreport prints the findings of a consistency check, as text or JSON. fsck and restore share it.
package fsckreport
