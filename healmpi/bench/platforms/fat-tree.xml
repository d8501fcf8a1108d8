<?xml version="1.0"?>
<!DOCTYPE platform SYSTEM "https://simgrid.org/simgrid.dtd">
<platform version="4.1">
  <!-- 4,096 hosts below three levels of switches, each with 16 links down and, except at the top,
       16 up. All links carry 100 Gbit/s in both directions. A message crosses 2, 4 or 6 links, so
       its latency is 1 to 3 microseconds. -->
  <cluster id="fat-tree" prefix="host" suffix="" radical="0-4095" speed="1Gf"
           bw="100Gbps" lat="0.5us" sharing_policy="SPLITDUPLEX"
           topology="FAT_TREE" topo_parameters="3;16,16,16;1,16,16;1,1,1"/>
</platform>
