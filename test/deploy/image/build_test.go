package image

import (
	"crypto/sha256"
	"debug/elf"
	"encoding/hex"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"
)

const (
	// workdir is the directory in which the Dockerfile runs all build steps.
	workdir = "/src"
	// maxImageSize is the documented limit on the uncompressed image size, in bytes.
	maxImageSize = 27_000_000
)

// buildContext lists the files not excluded by .dockerignore.
func buildContext(t testing.TB) (files []string) {
	t.Helper()
	patterns, err := ignorefile.ReadAll(strings.NewReader(read(t, ".dockerignore")))
	if err != nil {
		t.Fatal(err)
	}
	ignored, err := patternmatcher.New(patterns)
	if err != nil {
		t.Fatal(err)
	}
	wanted := func(dir string) bool { // reports whether a negated ("!") pattern may include files under dir
		return slices.ContainsFunc(patterns, func(p string) bool { return strings.HasPrefix(p, "!"+dir+"/") })
	}
	err = filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || name == root {
			return err
		}
		name, err = filepath.Rel(root, name)
		if err != nil {
			return err
		}
		switch skip, err := ignored.MatchesOrParentMatches(name); {
		case err != nil:
			return err
		case entry.IsDir() && skip && !wanted(name):
			return fs.SkipDir
		case !entry.IsDir() && !skip:
			files = append(files, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// A builder executes the Dockerfile's instructions in a directory that stands in for /src.
type builder struct {
	t   testing.TB
	src string
	env []string
	// image is the directory that receives the image's file system.
	image string
}

// build builds the image's file system under dir.
func build(t testing.TB, dir string) *builder {
	t.Helper()
	b := &builder{t: t, src: filepath.Join(dir, "src"), image: filepath.Join(dir, "image")}
	for _, d := range []string{b.src, b.image} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	stage, image := parse(t)
	b.env = append(os.Environ(), "PATH="+goroot(t, stage)+"/bin:"+os.Getenv("PATH"))
	for i, c := range stage.Commands {
		switch c := c.(type) {
		case *instructions.WorkdirCommand:
			if i != 0 || c.Path != workdir {
				t.Fatalf("%v: want WORKDIR %s as the first instruction only", c, workdir)
			}
		case *instructions.EnvCommand:
			for _, e := range c.Env {
				b.env = append(b.env, e.String())
			}
		case *instructions.ArgCommand:
			b.argument(c)
		case *instructions.CopyCommand:
			b.copy(c, b.src, workdir)
		case *instructions.RunCommand:
			b.run(strings.Join(c.CmdLine, " "))
		default:
			t.Fatalf("the test builder doesn't support %v", c)
		}
	}
	for _, c := range commands[*instructions.CopyCommand](image) {
		b.copy(c, b.image, "/")
	}
	return b
}

// goroot returns the GOROOT of the Go version in the stage's base image.
func goroot(t testing.TB, stage instructions.Stage) string {
	t.Helper()
	_, tag, _ := strings.Cut(stage.BaseName, ":")
	version, _, _ := strings.Cut(tag, "-")
	cmd := exec.Command("go", "env", "GOROOT")
	cmd.Env = append(os.Environ(), "GOTOOLCHAIN=go"+version)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go env GOROOT with go%s: %v", version, err)
	}
	return strings.TrimSpace(string(out))
}

// argument executes an ARG instruction. Each variable gets its value from BuildKit's predefined
// arguments, from buildArgs, or from its default, in that order of precedence.
func (b *builder) argument(c *instructions.ArgCommand) {
	for _, arg := range c.Args {
		value, given := buildArgs[arg.Key]
		switch arg.Key {
		case "TARGETOS":
			value, given = "linux", true
		case "TARGETARCH":
			value, given = runtime.GOARCH, true
		}
		if !given && arg.Value != nil {
			value, given = *arg.Value, true
		}
		if given {
			b.env = append(b.env, arg.Key+"="+value)
		}
	}
}

func (b *builder) run(line string) {
	b.t.Helper()
	cmd := exec.Command("/bin/sh", "-c", line)
	cmd.Dir, cmd.Env = b.src, b.env
	if out, err := cmd.CombinedOutput(); err != nil {
		b.t.Fatalf("RUN %s: %v\n%s", line, err, out)
	}
}

// copy executes a COPY instruction. The host directory hostDir stands in for the container
// directory named by base.
func (b *builder) copy(c *instructions.CopyCommand, hostDir, base string) {
	b.t.Helper()
	if c.Parents || len(c.ExcludePatterns) > 0 || len(c.SourceContents) > 0 {
		b.t.Fatalf("the test builder doesn't support %v", c)
	}
	dest := c.DestPath
	if !path.IsAbs(dest) {
		dest = path.Join(base, dest) + strings.Repeat("/", strings.Count(dest[len(dest)-1:], "/"))
	}
	dest = strings.TrimPrefix(dest, strings.TrimSuffix(base, "/"))
	for _, source := range c.SourcePaths {
		for name, file := range b.sources(c.From, source) {
			target := path.Join(dest, name)
			if name == "." && strings.HasSuffix(dest, "/") { // copying a file into a directory
				target = path.Join(dest, path.Base(source))
			}
			b.copyEntry(c, file, filepath.Join(hostDir, target))
		}
	}
}

// sources returns the host paths of the files that a COPY instruction reads. The map's keys are
// paths relative to the source argument, or "." if that argument names a single file.
func (b *builder) sources(from, source string) map[string]string {
	b.t.Helper()
	found := map[string]string{}
	switch {
	case from == "":
		source = path.Clean(source)
		for _, name := range buildContext(b.t) {
			if rel, ok := strings.CutPrefix(name, source+"/"); ok {
				found[rel] = filepath.Join(root, name)
			} else if name == source {
				found["."] = filepath.Join(root, name)
			}
		}
	case strings.HasPrefix(source, workdir+"/"):
		b.collect(filepath.Join(b.src, strings.TrimPrefix(source, workdir)), found)
	case source == "/etc/ssl/certs/ca-certificates.crt":
		found["."] = source // use the host's CA bundle in place of the one in the base image
	default:
		b.t.Fatalf("COPY --from=%s %s: the test builder only supports sources under %s", from, source, workdir)
	}
	if len(found) == 0 {
		b.t.Fatalf("COPY %s: no such files", source)
	}
	return found
}

// collect adds all files and empty directories under source to found, mapping each relative path to
// its host path. If source is a file, collect adds just that file.
func (b *builder) collect(source string, found map[string]string) {
	b.t.Helper()
	err := filepath.WalkDir(source, func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() {
			if entries, err := os.ReadDir(name); err != nil || len(entries) > 0 {
				return err
			}
		}
		rel, err := filepath.Rel(source, name)
		found[rel] = name
		return err
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

// copyEntry copies a file or creates an empty directory, applying the COPY's owner and mode.
func (b *builder) copyEntry(c *instructions.CopyCommand, from, to string) {
	b.t.Helper()
	check := func(err error) {
		b.t.Helper()
		if err != nil {
			b.t.Fatal(err)
		}
	}
	check(os.MkdirAll(filepath.Dir(to), 0o755))
	info, err := os.Stat(from)
	check(err)
	mode := info.Mode().Perm()
	if c.Chmod != "" {
		bits, err := strconv.ParseUint(c.Chmod, 8, 12)
		check(err)
		mode = fs.FileMode(bits)
	}
	if info.IsDir() {
		entries, err := os.ReadDir(from)
		check(err)
		if len(entries) > 0 {
			b.t.Fatalf("directory %s is not empty", from)
		}
		check(os.MkdirAll(to, mode))
	} else {
		data, err := os.ReadFile(from)
		check(err)
		check(os.WriteFile(to, data, mode))
	}
	check(os.Chmod(to, mode))
	owner := 0
	if c.Chown != "" {
		uid, gid, _ := strings.Cut(c.Chown, ":")
		owner, err = strconv.Atoi(uid)
		check(err)
		if uid != gid {
			b.t.Fatalf("the test builder doesn't support --chown=%s", c.Chown)
		}
	}
	if os.Getuid() == 0 {
		check(os.Chown(to, owner, owner))
	}
}

// shared caches the result of sharedImage.
var shared *builder

// sharedImage builds the image once for all tests. Callers must not modify it.
func sharedImage(t testing.TB) *builder {
	t.Helper()
	if shared == nil {
		shared = build(t, filepath.Join(scratch, "shared"))
	}
	return shared
}

func TestContent(t *testing.T) {
	b := sharedImage(t)
	var size int64
	var files []string
	err := filepath.WalkDir(b.image, func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if name = strings.TrimPrefix(name, b.image); entry.Type().IsRegular() {
			size += info.Size()
			files = append(files, name)
		} else if !entry.IsDir() {
			t.Errorf("%s is neither a regular file nor a directory", name)
		}
		owner := uint32(0)
		if name == "/var/lib/idemproxy" {
			owner = 65532
		}
		if have := info.Sys().(*syscall.Stat_t); os.Getuid() == 0 && (have.Uid != owner || have.Gid != owner) {
			t.Errorf("%s: got owner %d:%d, want %d", name, have.Uid, have.Gid, owner)
		}
		if special := info.Mode() & (fs.ModeSetuid | fs.ModeSetgid | 0o022); special != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"/etc/group", "/etc/idemproxy/idemproxy.yaml", "/etc/passwd", "/etc/ssl/certs/ca-certificates.crt", "/idemproxy", "/licenses/LICENSE", "/licenses/THIRD-PARTY-NOTICES"}
	if !slices.Equal(files, want) {
		t.Errorf("got files %q, want %q", files, want)
	}
	if size >= maxImageSize {
		t.Errorf("got %d bytes, want less than %d", size, maxImageSize)
	}
	t.Logf("%d bytes, %d less than the limit", size, maxImageSize-size)
	if info, err := os.Stat(b.image + "/var/lib/idemproxy"); err != nil || !info.IsDir() {
		t.Errorf("the file store's directory is missing: %v", err)
	}
	binary, err := elf.Open(filepath.Join(b.image, "idemproxy"))
	if err != nil {
		t.Fatal(err)
	}
	defer binary.Close()
	if libraries, _ := binary.ImportedLibraries(); len(libraries) > 0 || slices.ContainsFunc(binary.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
		t.Errorf("the binary is dynamically linked: %q", libraries)
	}
}

// TestReproducible checks that a second build, in another directory and with another time zone and
// hostname, produces the same binary.
func TestReproducible(t *testing.T) {
	sum := func(b *builder) string {
		data, err := os.ReadFile(filepath.Join(b.image, "idemproxy"))
		if err != nil {
			t.Fatal(err)
		}
		digest := sha256.Sum256(data)
		return hex.EncodeToString(digest[:])
	}
	first := sum(sharedImage(t))
	t.Setenv("TZ", "Pacific/Kiritimati")
	t.Setenv("HOSTNAME", "elsewhere")
	if second := sum(build(t, t.TempDir())); second != first {
		t.Errorf("the builds have different digests: %s and %s", first, second)
	}
	t.Log("sha256", first)
}
