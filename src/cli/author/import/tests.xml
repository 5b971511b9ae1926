<cib have-quorum="0" dc-uuid="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="o1" name="cluster-name" value="harbour"/>
        <nvpair id="o2" name="placement-strategy" value="balanced"/>
        <nvpair id="o3" name="no-quorum-policy" value="freeze"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="alfa">
        <instance_attributes id="na"><nvpair id="na1" name="site" value="north"/></instance_attributes>
        <utilization id="nu"><nvpair id="nu1" name="memory" value="4000"/></utilization>
      </node>
      <node id="2" uname="bravo">
        <instance_attributes id="nb"><nvpair id="nb1" name="site" value="north"/></instance_attributes>
        <utilization id="nv"><nvpair id="nv1" name="memory" value="4000"/></utilization>
      </node>
      <node id="3" uname="charlie">
        <utilization id="nw"><nvpair id="nw1" name="memory" value="8000"/></utilization>
      </node>
    </nodes>
    <resources>
      <primitive id="power" class="stonith" type="fence_ipmilan">
        <instance_attributes id="pi"><nvpair id="pi1" name="ip" value="192.0.2.9"/><nvpair id="pi2" name="pcmk_host_list" value="alfa"/></instance_attributes>
      </primitive>
      <primitive id="switch" class="stonith" type="external/ssh"/>
      <primitive id="disk" class="ocf" provider="linbit" type="Filesystem">
        <instance_attributes id="di"><nvpair id="di1" name="device" value="/dev/vg/data"/><nvpair id="di2" name="options" value="no"/></instance_attributes>
        <operations><op id="dm" name="monitor" interval="20s" on-fail="fence"/><op id="ds" name="stop" timeout="100s"/></operations>
        <utilization id="du"><nvpair id="du1" name="memory" value="500"/></utilization>
      </primitive>
      <primitive id="net" class="ocf" provider="linbit" type="IPaddr2">
        <meta_attributes id="nm"><nvpair id="nm1" name="priority" value="10"/><nvpair id="nm2" name="critical" value="false"/></meta_attributes>
      </primitive>
      <group id="office">
        <meta_attributes id="om"><nvpair id="om1" name="resource-stickiness" value="50"/><nvpair id="om2" name="migration-threshold" value="2"/></meta_attributes>
        <primitive id="web" class="systemd" type="nginx"/>
        <primitive id="mail" class="lsb" type="postfix"/>
      </group>
      <clone id="store">
        <meta_attributes id="sm"><nvpair id="sm1" name="promotable" value="true"/><nvpair id="sm2" name="clone-min" value="1"/><nvpair id="sm3" name="notify" value="true"/></meta_attributes>
        <instance_attributes id="si"><nvpair id="si1" name="envfile" value="/etc/store"/></instance_attributes>
        <primitive id="db" class="ocf" provider="pacemaker" type="Stateful">
          <operations><op id="b1" name="monitor" interval="10s" role="Promoted"/><op id="b2" name="monitor" interval="11s"/><op id="b3" name="promote" timeout="25s"/></operations>
        </primitive>
      </clone>
      <primitive id="legacy" class="ocf" provider="acme" type="/opt/agents/odd one"/>
    </resources>
    <constraints>
      <rsc_order id="boot">
        <resource_set id="b-1"><resource_ref id="disk"/><resource_ref id="net"/></resource_set>
        <resource_set id="b-2" sequential="false"><resource_ref id="web"/><resource_ref id="mail"/></resource_set>
      </rsc_order>
      <rsc_order id="either" kind="Optional">
        <resource_set id="e-1" require-all="false"><resource_ref id="disk"/><resource_ref id="net"/></resource_set>
        <resource_set id="e-2" action="promote"><resource_ref id="store"/></resource_set>
      </rsc_order>
      <rsc_order id="one-copy" first="store" then="legacy" require-all="false" symmetrical="false"/>
      <rsc_order id="apart" first="web" then="legacy" kind="Serialize"/>
      <rsc_colocation id="near" score="200" rsc="office" with-rsc="store" with-rsc-role="Promoted" node-attribute="site" influence="false"/>
      <rsc_colocation id="together" score="300">
        <resource_set id="t-1" sequential="false"><resource_ref id="net"/><resource_ref id="legacy"/></resource_set>
        <resource_set id="t-2" score="50"><resource_ref id="disk"/><resource_ref id="power"/></resource_set>
      </rsc_colocation>
      <rsc_location id="likes" rsc="disk" node="alfa" score="INFINITY"/>
      <rsc_location id="dislikes" rsc="store" node="charlie" score="-INFINITY" role="Promoted"/>
      <rsc_location id="not-on-dc" rsc="mail">
        <rule id="r2" score="-7"><expression id="x2" attribute="#is_dc" operation="eq" value="true"/></rule>
      </rsc_location>
      <rsc_location id="by-site" rsc="office">
        <rule id="r1" score="30"><expression id="x1" attribute="site" operation="eq" value="north"/></rule>
      </rsc_location>
    </constraints>
    <fencing-topology><fencing-level id="f1" target="alfa" index="3" devices="power"/><fencing-level id="f2" target="alfa" index="2" devices="switch,power"/></fencing-topology>
    <rsc_defaults><meta_attributes id="rd"><nvpair id="rd1" name="failure-timeout" value="90s"/></meta_attributes></rsc_defaults>
  </configuration>
  <status>
    <node_state id="1" uname="alfa" in_ccm="true" crmd="online" join="member" expected="member">
      <transient_attributes id="1"><instance_attributes id="ta"><nvpair id="ta1" name="fail-count-web#monitor_10000" value="2"/><nvpair id="ta2" name="last-failure-web#monitor_10000" value="1699999990"/><nvpair id="ta3" name="master-db" value="10"/></instance_attributes></transient_attributes>
      <lrm id="1"><lrm_resources>
        <lrm_resource id="disk" class="ocf" provider="linbit" type="Filesystem"><lrm_rsc_op id="h1" operation="start" interval="0" rc-code="0" op-status="0" call-id="3" transition-key="1:1:0:x"/></lrm_resource>
        <lrm_resource id="net" class="ocf" provider="linbit" type="IPaddr2"><lrm_rsc_op id="h2" operation="monitor" interval="0" rc-code="7" op-status="0" call-id="4" transition-key="1:1:7:x"/></lrm_resource>
        <lrm_resource id="gone" class="lsb" type="dummy"><lrm_rsc_op id="h3" operation="start" interval="0" rc-code="0" op-status="0" call-id="5" transition-key="1:1:0:x"/></lrm_resource>
        <lrm_resource id="db" class="ocf" provider="pacemaker" type="Stateful"><lrm_rsc_op id="h4" operation="start" interval="0" rc-code="0" op-status="0" call-id="6" transition-key="1:1:0:x"/></lrm_resource>
      </lrm_resources></lrm>
    </node_state>
    <node_state id="2" uname="bravo" in_ccm="true" crmd="online" join="member" expected="member">
      <lrm id="2"><lrm_resources>
        <lrm_resource id="db" class="ocf" provider="pacemaker" type="Stateful"><lrm_rsc_op id="h5" operation="start" interval="0" rc-code="0" op-status="0" call-id="6" transition-key="1:1:0:x"/><lrm_rsc_op id="h6" operation="monitor" interval="11000" rc-code="1" op-status="0" call-id="7" last-rc-change="1699999995" transition-key="1:1:0:x"/></lrm_resource>
      </lrm_resources></lrm>
    </node_state>
    <node_state id="3" uname="charlie" in_ccm="true" crmd="online" join="member" expected="member"/>
  </status>
</cib>
