<?php
require 'bootstrap.php';

