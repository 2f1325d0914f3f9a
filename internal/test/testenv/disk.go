package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
)

// Disk is a file system of its own, which can be full at any moment. It is in memory, and takes
// only what its files take.
type Disk struct {
	tb  testing.TB
	dir string
}

// NewDisk mounts one at dir, until the test has ended. Only root may do this, and only Linux can.
func NewDisk(tb testing.TB, dir string) *Disk {
	tb.Helper()
	CI(tb)
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		tb.Fatal("only root can mount a file system: run this test as root, on Linux")
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		tb.Fatal(err)
	}
	d := &Disk{tb, dir}
	if err := d.mount("size=" + unfilled); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { d.run("umount", "--lazy", dir) })
	return d
}

// unfilled is the size of a disk that isn't full: as much of the machine's memory.
const unfilled = "50%"

// Fill makes the disk as large as its files are: it takes no more, until Free.
func (d *Disk) Fill() {
	d.tb.Helper()
	var err error
	defer func() {
		if err != nil {
			d.tb.Log(err)
		}
	}()
	Eventually(d.tb, "a full disk", func() bool { // somebody writes, and it can't be smaller than its files
		var now syscall.Statfs_t
		if err = syscall.Statfs(d.dir, &now); err == nil {
			err = d.mount(fmt.Sprintf("remount,size=%d", max(1, now.Blocks-now.Bfree)*uint64(now.Bsize)))
		}
		return err == nil
	})
}

// Free gives the disk its space back.
func (d *Disk) Free() {
	d.tb.Helper()
	if err := d.mount("remount,size=" + unfilled); err != nil {
		d.tb.Fatal(err)
	}
}

func (d *Disk) mount(options string) error {
	return d.run("mount", "-t", "tmpfs", "-o", options, "tmpfs", d.dir)
}

func (d *Disk) run(program string, args ...string) error {
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %q: %w: %s", program, args, err, out)
	}
	return nil
}
