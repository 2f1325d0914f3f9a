<?php
require 'bootstrap.php';

Doctrine\ORM\Tools\Console\ConsoleRunner::run(new Doctrine\ORM\Tools\Console\EntityManagerProvider\SingleManagerProvider($entityManager));
