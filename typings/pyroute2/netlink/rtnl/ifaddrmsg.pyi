from pyroute2.netlink import nlmsg

IFA_F_PERMANENT: int

class ifaddrmsg(nlmsg): ...
