<?xml version="1.0"?>
<!DOCTYPE platform SYSTEM "https://simgrid.org/simgrid.dtd">
<platform version="4.1">
  <!-- 4,096 hosts on one switch that never blocks. Each has a link of 10 Gbit/s in both
       directions. A message crosses two links, so its latency is 20 microseconds. -->
  <cluster id="ethernet" prefix="host" suffix="" radical="0-4095" speed="1Gf"
           bw="10Gbps" lat="10us" sharing_policy="SPLITDUPLEX"/>
</platform>
