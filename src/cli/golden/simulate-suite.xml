<?xml version="1.0" encoding="UTF-8"?>
<testsuites>
  <testsuite name="hafen simulate" tests="2" failures="1" errors="0" skipped="0">
    <testcase classname="hafen.scenario" name="hopeful" file="cluster.yaml" line="45">
      <failure message="tape runs on no node, expected on n2&#10;tape cannot run, but is not listed in `homeless`&#10;n1 was not fenced, expected fencing&#10;quorum is kept, expected no quorum"/>
    </testcase>
    <testcase classname="hafen.scenario" name="sober" file="cluster.yaml" line="52"/>
  </testsuite>
</testsuites>
