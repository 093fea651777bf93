//go:build linux

package chart

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// codeBlock matches a block of the guide, with its language and its lines.
var codeBlock = regexp.MustCompile("(?s)```(\\w+)\n(.*?)\n```")

// TestFirstSurvivor continues from the pod that a rolling update reaches last.
func TestFirstSurvivor(t *testing.T) {
	i := install(t, "default", 3)
	i.refuses("the cluster has a quorum", 3, "--set", "startFromSurvivor.pod=quorate-0")

	i.loseMajority(0)
	i.refuses("the pods are quorate-0 to quorate-2", 3, "--set", "startFromSurvivor.pod=quorate-3")
	i.refuses("the pods are quorate-0 to quorate-2", 3, "--set", "startFromSurvivor.pod=other-0")
	i.refuses("needs the current replicaCount", 5, "--set", "startFromSurvivor.pod=quorate-0")
	i.followGuide(0, 1)

	// The value stays set in all further steps.
	i.update("podAnnotations.update=yes")
	i.loseVolume(0)
	i.verify("the survivor lost its volume", 3)
}

// TestLastSurvivor continues from the pod that a rolling update reaches first, and does so twice.
func TestLastSurvivor(t *testing.T) {
	i := install(t, "default", 3)
	i.loseMajority(2)
	i.followGuide(2, 1)

	i.loseVolume(2)
	i.verify("the survivor lost its volume", 3)

	// The old request must not apply to the new volume.
	i.loseMajority(2)
	i.awaitLog(podName(2), "the request 1 is used up", func() {
		i.awaitLog(podName(2), "member started", func() { i.stop(2); i.resume() })
	})
	if _, err := i.voters(2, 1); err == nil {
		t.Fatal("the old request has forced a cluster")
	}

	// A survivor that has restarted cannot send a snapshot. The other pods keep running this time,
	// so the hook meets pods that accept connections, but do not serve.
	i.followGuide(2, 2, "snapshot save", "delete pvc")
}

// others returns the ordinals of the two other pods.
func others(ordinal int) []int {
	return slices.Delete([]int{0, 1, 2}, ordinal, ordinal+1)
}

// loseMajority replaces the volumes of all pods but one, which has every acknowledged key.
func (i *installation) loseMajority(survivor int) {
	i.Helper()
	lost := others(survivor)

	// With one pod down, the next write proves that the survivor has caught up.
	i.stop(lost[0])
	i.await(func() error { _, err := i.command(survivor, "put", "last", "value"); return err })
	i.loseVolume(lost[1])
	i.loseVolume(lost[0])

	i.await(func() (err error) {
		i.locked(func() {
			if len(i.endpoints) != 0 {
				err = errors.New("a pod is still ready")
			}
		})
		return err
	})
}

// followGuide runs the section of helm.md on a lost majority, except for the commands that contain
// one of `skipped`. It replaces only the names, the paths and the number of the request.
func (i *installation) followGuide(survivor, request int, skipped ...string) {
	i.Helper()
	page, err := os.ReadFile(i.chart + "/../../../docs/operating/helm.md")
	i.check(err)
	_, section, _ := strings.Cut(string(page), "\n## A lost majority\n")
	section, _, _ = strings.Cut(section, "\n## ")

	lost := others(survivor)
	section = strings.NewReplacer(
		"quorate-0", podName(lost[0]), "quorate-1", podName(lost[1]), "quorate-2", podName(survivor),
		"-n quorate", "-n "+namespace, "deploy/helm/quorate", i.chart, "request: 1", fmt.Sprint("request: ", request),
	).Replace(section)

	var doctor string
	for _, block := range codeBlock.FindAllStringSubmatch(section, -1) {
		if block[1] == "yaml" {
			i.values = i.write("my-values.yaml", []byte(block[2]))
			continue
		}
		for line := range strings.SplitSeq(block[2], "\n") {
			if strings.HasSuffix(line, " doctor") {
				doctor = line
			} else if !slices.ContainsFunc(skipped, func(text string) bool { return strings.Contains(line, text) }) {
				_, err := i.runLine(line)
				i.check(err)
			}
		}
	}

	// The guide ends with waiting for this verdict.
	i.await(func() error {
		if printed, err := i.runLine(doctor); !strings.HasPrefix(printed, "Healthy") {
			return fmt.Errorf("doctor prints %q (%v)", printed, err)
		}
		return nil
	})

	earlier := i.clusterID
	i.clusterID, i.ids = 0, nil
	i.verify("continued from "+podName(survivor), 3)
	if i.clusterID == earlier {
		i.Fatal("the cluster has kept its id")
	}
}

// runLine runs a command of the guide in the directory of the test, and returns its output.
func (i *installation) runLine(line string) (string, error) {
	i.Helper()
	i.Log(line)

	// The kubelet of the tests has no API for `kubectl exec`.
	if _, rest, isExec := strings.Cut(line, " exec "+release+"-"); isExec {
		ordinal, rest, _ := strings.Cut(rest, " -- quorate ")
		arguments, _, _ := strings.Cut(rest, " >")
		return i.execute(int(ordinal[0]-'0'), strings.Fields(arguments)...)
	}

	command := shell(i.Context(), `PATH=$1:$PATH; `+line, i.programs)
	command.Dir = i.directory
	return output(command)
}
